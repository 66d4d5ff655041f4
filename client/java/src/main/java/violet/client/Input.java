// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;

/** Reads the user's files, and quotes input in error messages. */
final class Input {
    private Input() {}

    /** Reads a file of limited size; "-" is standard input. */
    static byte[] read(String path, int bytesMax) throws IOException {
        try (InputStream file = path.equals("-") ? null : new FileInputStream(path)) {
            byte[] bytes = (file == null ? System.in : file).readNBytes(bytesMax + 1);
            if (bytesMax < bytes.length) {
                throw new IOException("exceeds the size limit of " + (bytesMax >> 10) + " KiB");
            }
            return bytes;
        }
    }

    /** The message of a file error without the path, which Java writes as "PATH (REASON)". */
    static String reason(IOException error) {
        return String.valueOf(error.getMessage()).replaceFirst("(?s).* \\((.*)\\)$", "$1");
    }

    /** Escapes the characters that would control a terminal. */
    static String shown(String text) {
        StringBuilder shown = new StringBuilder();
        for (char one : text.toCharArray()) {
            boolean isBidirectional = 0x202a <= one && one <= 0x202e || 0x2066 <= one && one <= 0x2069;
            boolean isControl = Character.isISOControl(one) || isBidirectional;
            shown.append(isControl ? "\\u{" + Integer.toHexString(one) + "}" : String.valueOf(one));
        }
        return shown.toString();
    }
}
