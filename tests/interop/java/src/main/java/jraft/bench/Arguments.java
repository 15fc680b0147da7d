package jraft.bench;

import com.alipay.sofa.jraft.option.NodeOptions;
import com.alipay.sofa.jraft.option.RaftOptions;
import java.lang.reflect.Method;

/** The arguments of {@code jraft-bench} that apply to SOFAJRaft, with the same defaults. */
final class Arguments {
    private static final String USAGE = "usage: BenchNode --self HOST:PORT --peers HOST:PORT,... --data DIR --sync true|false\n"
        + "  [--warmup SECONDS] [--seconds SECONDS] [--inflight N] [--payload BYTES] [--group NAME]\n"
        + "  [--snapshot-secs SECONDS] [--snapshot-margin ENTRIES] [--state-mib MIB] [--rate PER_SECOND]\n"
        + "  [--groups N] [--stop-trigger FILE]\n"
        + "  [--close-trigger FILE]     close one incoming connection whenever this file appears\n"
        + "  [--remove-stale-responses BOOL]  work around a stall of SOFAJRaft; needs bolt\n"
        + "  [--check-requests BOOL]    exchange an application request with each member; needs gRPC\n"
        + "  [--progress-ms MS]         interval at which to log the applied count\n"
        + "  [--set OPTION=VALUE ...]   an option of NodeOptions or RaftOptions, such as electionTimeoutMs=300\n"
        + "`jraft-bench --help` describes the arguments.";

    String self;
    String peers;
    String data;
    String group = "bench";
    String closeTrigger;
    String stopTrigger;
    boolean removeStaleResponses;
    boolean checkRequests;
    int groups = 1;
    int warmup = 5;
    int seconds = 10;
    int inflight = 64;
    int payload = 16;
    int progressMs;
    int stateMib;
    /** Proposals per second; 0 means unlimited. */
    int rate;
    final NodeOptions options = new NodeOptions();

    private String sync;

    /** Parses the command line. Exits with status 2 if it is invalid. */
    static Arguments parse(String[] argv) {
        Arguments args = new Arguments();
        args.options.setRaftOptions(new RaftOptions());
        try {
            for (int i = 0; i < argv.length; i += 2) {
                if (i + 1 == argv.length) {
                    throw new IllegalArgumentException(argv[i] + " needs a value");
                }
                try {
                    args.parseArgument(argv[i], argv[i + 1]);
                } catch (NumberFormatException error) {
                    throw new IllegalArgumentException(argv[i] + " " + argv[i + 1] + ": expected a number");
                }
            }
            if (args.self == null || args.peers == null || args.data == null || args.sync == null) {
                throw new IllegalArgumentException("--self, --peers, --data and --sync are required");
            }
        } catch (IllegalArgumentException error) {
            System.err.println(error.getMessage() + "\n" + USAGE);
            System.exit(2);
        }
        return args;
    }

    private void parseArgument(String name, String value) {
        switch (name) {
            case "--self": self = value; break;
            case "--peers": peers = value; break;
            case "--data": data = value; break;
            case "--group": group = value; break;
            case "--groups": groups = Integer.parseInt(value); break;
            case "--close-trigger": closeTrigger = value; break;
            case "--stop-trigger": stopTrigger = value; break;
            case "--remove-stale-responses": removeStaleResponses = Boolean.parseBoolean(value); break;
            case "--check-requests": checkRequests = Boolean.parseBoolean(value); break;
            case "--warmup": warmup = Integer.parseInt(value); break;
            case "--seconds": seconds = Integer.parseInt(value); break;
            case "--inflight": inflight = Integer.parseInt(value); break;
            case "--payload": payload = Integer.parseInt(value); break;
            case "--snapshot-secs": options.setSnapshotIntervalSecs(Integer.parseInt(value)); break;
            case "--snapshot-margin": options.setSnapshotLogIndexMargin(Integer.parseInt(value)); break;
            case "--state-mib": stateMib = Integer.parseInt(value); break;
            case "--rate": rate = Integer.parseInt(value); break;
            case "--progress-ms": progressMs = Integer.parseInt(value); break;
            case "--set": set(value); break;
            case "--sync":
                if (!value.equals("true") && !value.equals("false")) {
                    throw new IllegalArgumentException("--sync must be true or false: SOFAJRaft has no in-memory log");
                }
                sync = value;
                options.getRaftOptions().setSync(Boolean.parseBoolean(value));
                break;
            default: throw new IllegalArgumentException("unknown option: " + name);
        }
    }

    /** Sets an option, given as {@code electionTimeoutMs=300} or {@code election_timeout_ms=300}. */
    private void set(String pair) {
        String[] parts = pair.split("=", 2);
        String setter = "set" + parts[0].replaceFirst("^raft\\.", "").replace("_", "");
        for (Object target : new Object[] {options, options.getRaftOptions()}) {
            for (Method method : target.getClass().getMethods()) {
                if (method.getName().equalsIgnoreCase(setter) && method.getParameterCount() == 1 && parts.length == 2) {
                    invoke(method, target, parts[1]);
                    return;
                }
            }
        }
        throw new IllegalArgumentException("--set " + pair + ": unknown option");
    }

    private static void invoke(Method setter, Object target, String value) {
        Class<?> type = setter.getParameterTypes()[0];
        try {
            if (type == int.class) {
                setter.invoke(target, Integer.parseInt(value));
            } else if (type == long.class) {
                setter.invoke(target, Long.parseLong(value));
            } else if (type == boolean.class) {
                setter.invoke(target, Boolean.parseBoolean(value));
            } else {
                throw new IllegalArgumentException(setter.getName() + " is not a numeric or boolean option");
            }
        } catch (ReflectiveOperationException error) {
            throw new IllegalArgumentException(setter.getName() + ": " + error.getCause());
        }
    }
}
