// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.util.Iterator;
import java.util.NoSuchElementException;
import violet.client.Violet.Operation;
import violet.client.Violet.Page;

/** Fetches the pages of a scan as they are needed. */
final class PageIterator implements Iterator<Page> {
    private final Violet client;
    private Operation<Page> nextPage;

    PageIterator(Violet client, Operation<Page> firstPage) {
        this.client = client;
        nextPage = firstPage;
    }

    @Override
    public boolean hasNext() {
        return nextPage != null;
    }

    @Override
    public Page next() {
        if (!hasNext()) {
            throw new NoSuchElementException("the scan has ended");
        }
        Page page = client.ask(nextPage);
        nextPage = page.next;
        return page;
    }
}
