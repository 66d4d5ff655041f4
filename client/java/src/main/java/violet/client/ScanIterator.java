// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.util.Collections;
import java.util.Iterator;
import java.util.NoSuchElementException;
import violet.client.Violet.Page;

/** The keys of those pages. */
final class ScanIterator implements Iterator<byte[]> {
    private final Iterator<Page> pages;
    private Iterator<byte[]> keys = Collections.emptyIterator();

    ScanIterator(Iterator<Page> pages) {
        this.pages = pages;
    }

    @Override
    public boolean hasNext() {
        while (!keys.hasNext() && pages.hasNext()) {
            keys = pages.next().keys.iterator();
        }
        return keys.hasNext();
    }

    @Override
    public byte[] next() {
        if (!hasNext()) {
            throw new NoSuchElementException("the scan has ended");
        }
        return keys.next();
    }
}
