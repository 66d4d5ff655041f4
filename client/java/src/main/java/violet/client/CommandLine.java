// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import violet.client.Violet.ClientKeyException;
import violet.client.Violet.LengthException;
import violet.client.Violet.Options;
import violet.client.Violet.RefusedException;
import violet.client.Violet.ServersException;
import violet.client.Violet.VioletException;

/** The command line, with the exit codes of violet-client. */
final class CommandLine {
    private static final String USAGE = String.join("\n",
        "Usage: java Violet.java [OPTIONS] get KEY | put KEY [VALUE] | remove KEY",
        "  --servers LIST          a file, or HOST:PORT,HOST:PORT [VIOLET_SERVERS]",
        "  --client-key-file FILE  the key for nodes that have a client-key-file [VIOLET_CLIENT_KEY_FILE]",
        "  --encrypt               encrypt requests and replies with that key [VIOLET_ENCRYPT]",
        "  --deadline-ms N         hard time limit of the call, in milliseconds",
        "Without a VALUE, put reads standard input.",
        "Exit codes: 0 done, 1 no such key, 2 bad argument or file, 3 no answer, 4 refused.");

    private final Map<String, String> flags = new HashMap<>(Map.of(
        "--servers", System.getenv().getOrDefault("VIOLET_SERVERS", ""),
        "--client-key-file", System.getenv().getOrDefault("VIOLET_CLIENT_KEY_FILE", "")));
    private final List<String> words = new ArrayList<>();
    private boolean isEncrypting =
        !System.getenv().getOrDefault("VIOLET_ENCRYPT", "").matches("(?i)|0|f|false|n|no|off");

    static int run(String[] arguments) {
        try {
            return new CommandLine().execute(new ArrayDeque<>(Arrays.asList(arguments)));
        } catch (IllegalArgumentException | IOException | ServersException | ClientKeyException
                | LengthException error) {
            return complain(error.getMessage(), 2);
        } catch (VioletException error) {
            return complain(error.getMessage(), error instanceof RefusedException ? 4 : 3);
        }
    }

    private int execute(Deque<String> arguments) throws IOException {
        if (!parse(arguments)) {
            System.out.println(USAGE);
            return 0;
        }
        String command = words.isEmpty() ? "" : words.get(0);
        boolean isPut = command.equals("put");
        require(command.matches("get|put|remove") && (words.size() == 2 || isPut && words.size() == 3),
            "write get KEY, put KEY [VALUE] or remove KEY; see --help");
        require(!flags.get("--servers").isEmpty(), "name the servers with --servers or in VIOLET_SERVERS");
        int inputs = Collections.frequency(flags.values(), "-") + (isPut && words.size() == 2 ? 1 : 0);
        require(inputs <= 1, "standard input can be read only once");
        byte[] key = bytes(words.get(1));
        List<Host> hosts =
            Servers.find(flags.get("--servers"), InetAddress::getAllByName, text -> complain(text, 0));
        try (Violet client = new Violet(options(), hosts)) {
            if (isPut) {
                client.put(key, words.size() == 3 ? bytes(words.get(2)) : System.in.readAllBytes());
                return 0;
            }
            Optional<byte[]> value = command.equals("get") ? client.get(key)
                : Optional.ofNullable(client.remove(key) ? new byte[0] : null);
            if (value.isEmpty()) {
                return complain("no such key", 1);
            }
            System.out.write(value.get());
            return System.out.checkError() ? complain("cannot write to standard output", 2) : 0;
        }
    }

    /** Returns false for --help. */
    private boolean parse(Deque<String> arguments) {
        while (!arguments.isEmpty()) {
            String argument = arguments.poll();
            String[] flag = argument.split("=", 2);
            if (argument.equals("--help") || argument.equals("-h")) {
                return false;
            } else if (argument.equals("--")) {
                words.addAll(arguments);
                arguments.clear();
            } else if (flag[0].equals("--encrypt")) {
                require(flag.length == 1, "--encrypt takes no value");
                isEncrypting = true;
            } else if (argument.startsWith("--")) {
                require(flag[0].matches("--(servers|client-key-file|deadline-ms)"), "unknown option " + flag[0]);
                require(flag.length == 2 || !arguments.isEmpty(), flag[0] + " needs a value");
                flags.put(flag[0], flag.length == 2 ? flag[1] : arguments.poll());
            } else {
                words.add(argument);
            }
        }
        return true;
    }

    private Options options() {
        Options options = new Options().encrypt(isEncrypting);
        if (!flags.get("--client-key-file").isEmpty()) {
            options.clientKeyFile(Path.of(flags.get("--client-key-file")));
        }
        String deadline = flags.get("--deadline-ms");
        if (deadline != null) {
            int limit = deadline.matches("[0-9]{1,9}") ? Integer.parseInt(deadline) : 0;
            require(1 <= limit && limit <= 86_400_000, "--deadline-ms takes 1 to 86400000");
            options.deadline(Duration.ofMillis(limit));
        }
        return options;
    }

    /** The JVM replaces bytes that the locale cannot decode, which would change a key silently. */
    private static byte[] bytes(String argument) {
        require(argument.indexOf(0xfffd) < 0, "an argument is not valid text in this locale; set LC_ALL=C.UTF-8");
        return Bytes.utf8(argument);
    }

    private static void require(boolean condition, String message) {
        if (!condition) {
            throw new IllegalArgumentException(message);
        }
    }

    private static int complain(String message, int exitCode) {
        System.err.println("Violet: " + Input.shown(message));
        return exitCode;
    }
}
