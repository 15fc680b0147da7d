package jraft.bench;

import com.alipay.sofa.jraft.Node;
import com.alipay.sofa.jraft.RaftGroupService;
import com.alipay.sofa.jraft.Status;
import com.alipay.sofa.jraft.closure.ReadIndexClosure;
import com.alipay.sofa.jraft.conf.Configuration;
import com.alipay.sofa.jraft.entity.PeerId;
import com.alipay.sofa.jraft.option.NodeOptions;
import com.alipay.sofa.jraft.rpc.RpcServer;
import com.alipay.sofa.jraft.rpc.impl.BoltRpcServer;
import java.io.File;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/**
 * One member of a SOFAJRaft benchmark group: the Java equivalent of {@code jraft-bench}.
 *
 * <p>Both have the same arguments, load, state machine and output, so they can form one group and
 * be compared by one script. The leader generates load and prints one line of JSON. On SIGTERM,
 * each process prints the number of applied entries and the CRC-32 of their payloads in order. The
 * output lacks {@code fsyncs}, which SOFAJRaft does not count.
 */
public final class BenchNode {
    /** How long the leader stays up after the load, so that followers can catch up. */
    private static final int AFTER_LOAD_SECONDS = 120;

    private BenchNode() {
    }

    public static void main(String[] argv) throws Exception {
        Arguments first = Arguments.parse(argv);
        List<BenchMachine> machines = new CopyOnWriteArrayList<>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            machines.forEach(machine -> System.out.println(machine.exitReport(first.self)));
            System.out.flush();
        }));
        RpcServer server = null;
        List<FutureTask<Void>> loads = new ArrayList<>();
        for (int number = 0; number < first.groups; number++) {
            // Each node needs its own options.
            Arguments args = Arguments.parse(argv);
            if (number > 0) {
                args.group += "-" + number;
                args.data += "/" + args.group;
            }
            BenchMachine machine = new BenchMachine(args.stateMib);
            RaftGroupService service = createService(args, machine, server);
            Node node = service.start(/* startRpcServer */ server == null);
            server = service.getRpcServer();
            machines.add(machine);
            if (args.progressMs > 0) {
                new Thread(() -> logProgress(args.progressMs, node, machine), "progress").start();
            }
            FutureTask<Void> load = new FutureTask<>(() -> {
                runLoadAsLeader(args, node, machine);
                return null;
            });
            loads.add(load);
            new Thread(load, "load").start();
        }
        if (first.closeTrigger != null) {
            repeat(new ConnectionCloser((BoltRpcServer) server, new File(first.closeTrigger)));
        }
        if (first.removeStaleResponses) {
            repeat(new StaleResponseRemover((BoltRpcServer) server));
        }
        if (first.checkRequests) {
            AppRequests.check(server, first.peers);
        }
        for (FutureTask<Void> load : loads) {
            load.get();
        }
        System.exit(0);
    }

    private static void repeat(Runnable task) {
        Executors.newSingleThreadScheduledExecutor().scheduleWithFixedDelay(task, 0, 50, TimeUnit.MILLISECONDS);
    }

    /** Creates a service that shares {@code server}, or has its own if that is null. */
    private static RaftGroupService createService(Arguments args, BenchMachine machine, RpcServer server) {
        new File(args.data).mkdirs();
        NodeOptions options = args.options;
        options.setFsm(machine);
        options.setLogUri(args.data + "/log");
        options.setRaftMetaUri(args.data + "/raft_meta");
        options.setSnapshotUri(args.data + "/snapshot");
        Configuration members = new Configuration();
        PeerId self = new PeerId();
        if (!members.parse(args.peers) || !self.parse(args.self)) {
            throw new IllegalArgumentException("invalid address " + args.self + " or peers " + args.peers);
        }
        options.setInitialConf(members);
        if (server == null) {
            return new RaftGroupService(args.group, self, options);
        }
        return new RaftGroupService(args.group, self, options, server, /* sharedRpcServer */ true);
    }

    /** Waits for leadership, runs the load once, then stays up so that followers can catch up. */
    private static void runLoadAsLeader(Arguments args, Node node, BenchMachine machine) throws Exception {
        long lifetime = AFTER_LOAD_SECONDS + args.warmup + args.seconds;
        long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(lifetime);
        while (System.nanoTime() < end) {
            if (machine.isLeader()) {
                Thread.sleep(1000);
                if (machine.isLeader()) {
                    if (args.seconds > 0) {
                        System.out.println(new Load(node, args).run());
                    }
                    Thread.sleep(AFTER_LOAD_SECONDS * 1000L);
                    return;
                }
            }
            Thread.sleep(20);
        }
    }

    /** Periodically logs progress and issues a read, which also exercises follower reads. */
    private static void logProgress(int intervalMs, Node node, BenchMachine machine) {
        AtomicLong reads = new AtomicLong();
        try {
            while (true) {
                Thread.sleep(intervalMs);
                node.readIndex(new byte[0], new ReadIndexClosure() {
                    @Override
                    public void run(Status status, long index, byte[] context) {
                        if (status.isOk()) {
                            reads.incrementAndGet();
                        }
                    }
                });
                System.err.println("progress, applied: " + machine.applied() + ", is_leader: " + machine.isLeader()
                    + ", reads: " + reads.get() + ", group: " + node.getGroupId());
            }
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
        }
    }
}
