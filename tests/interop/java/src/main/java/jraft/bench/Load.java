package jraft.bench;

import com.alipay.sofa.jraft.Node;
import com.alipay.sofa.jraft.Status;
import com.alipay.sofa.jraft.entity.Task;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;

/** The load generator. Keeps {@code inflight} proposals in flight and records their latency. */
final class Load {
    /** The {@code peer} field of every output line, which distinguishes it from jraft's output. */
    static final String PEER = "sofa-jraft";
    /** Maximum number of latency samples in all groups. Further proposals are only counted. */
    private static final int MAX_SAMPLES = 20_000_000;
    private static final long POLL_INTERVAL_MS = 10;

    private final Node node;
    private final Arguments args;
    private final Semaphore permits;
    private final AtomicLong committed = new AtomicLong();
    private final AtomicLong failed = new AtomicLong();
    private final int[] latencies;
    private final AtomicInteger sampleCount = new AtomicInteger();
    private volatile boolean measuring;
    private volatile boolean stopped;

    Load(Node node, Arguments args) {
        this.node = node;
        this.args = args;
        this.latencies = new int[MAX_SAMPLES / args.groups];
        this.permits = new Semaphore(args.inflight);
    }

    /** Runs the warm-up and the measurement, and returns the result as a line of JSON. */
    String run() throws Exception {
        new Thread(this::submit, "submit").start();
        Thread.sleep(args.warmup * 1000L);
        long start = System.nanoTime();
        measuring = true;
        waitForEnd(start + TimeUnit.SECONDS.toNanos(args.seconds));
        measuring = false;
        double elapsed = (System.nanoTime() - start) / 1e9;
        stopped = true;
        int count = Math.min(latencies.length, sampleCount.get());
        int[] sorted = Arrays.copyOf(latencies, count);
        Arrays.sort(sorted);
        return String.format("{\"peer\":\"%s\",\"ops_per_s\":%.0f,\"p50_us\":%d,\"p99_us\":%d,\"p999_us\":%d,"
                + "\"failed\":%d,\"rss_kib\":%d,\"inflight\":%d,\"payload\":%d}",
            PEER, committed.get() / elapsed, quantile(sorted, .5), quantile(sorted, .99), quantile(sorted, .999),
            failed.get(), rssKib(), args.inflight, args.payload);
    }

    /** Blocks until {@code end}, or until the file that {@code --stop-trigger} names exists. */
    private void waitForEnd(long end) throws InterruptedException {
        while (System.nanoTime() < end) {
            if (args.stopTrigger != null && Files.exists(Path.of(args.stopTrigger))) {
                return;
            }
            Thread.sleep(POLL_INTERVAL_MS);
        }
    }

    private void submit() {
        long start = System.nanoTime();
        for (long number = 1; !stopped; number++) {
            permits.acquireUninterruptibly();
            long submitted = args.rate == 0 ? System.nanoTime() : waitFor(start + (number - 1) * 1_000_000_000L / args.rate);
            Task task = new Task();
            task.setData(payload(number));
            task.setDone(status -> recordResult(status, submitted));
            node.apply(task);
        }
    }

    /** Blocks until {@code due} and returns it. Timing from there avoids coordinated omission. */
    private static long waitFor(long due) {
        for (long remaining = due - System.nanoTime(); remaining > 0; remaining = due - System.nanoTime()) {
            LockSupport.parkNanos(remaining);
        }
        return due;
    }

    private void recordResult(Status status, long submitted) {
        permits.release();
        if (!status.isOk()) {
            failed.incrementAndGet();
        } else if (measuring) {
            committed.incrementAndGet();
            int i = sampleCount.getAndIncrement();
            if (i < latencies.length) {
                latencies[i] = (int) Math.min(Integer.MAX_VALUE, (System.nanoTime() - submitted) / 1000);
            }
        }
    }

    /** Returns the number as 8 big-endian bytes, truncated or zero-padded to the payload size. */
    private ByteBuffer payload(long number) {
        byte[] padded = ByteBuffer.allocate(Math.max(8, args.payload)).putLong(number).array();
        return ByteBuffer.wrap(args.payload < 8 ? Arrays.copyOf(padded, args.payload) : padded);
    }

    private static int quantile(int[] sorted, double quantile) {
        return sorted.length == 0 ? 0 : sorted[(int) (sorted.length * quantile)];
    }

    private static long rssKib() throws IOException {
        for (String line : Files.readAllLines(Path.of("/proc/self/status"))) {
            if (line.startsWith("VmRSS")) {
                return Long.parseLong(line.replaceAll("[^0-9]", ""));
            }
        }
        return 0;
    }
}
