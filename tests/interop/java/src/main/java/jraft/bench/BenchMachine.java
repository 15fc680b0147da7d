package jraft.bench;

import com.alipay.sofa.jraft.Closure;
import com.alipay.sofa.jraft.Iterator;
import com.alipay.sofa.jraft.Status;
import com.alipay.sofa.jraft.core.StateMachineAdapter;
import com.alipay.sofa.jraft.error.RaftError;
import com.alipay.sofa.jraft.storage.snapshot.SnapshotReader;
import com.alipay.sofa.jraft.storage.snapshot.SnapshotWriter;
import java.nio.file.Files;
import java.nio.file.Path;

/**
 * Counts entries and keeps a CRC-32 of all their bytes in order.
 *
 * <p>A snapshot is a file {@code digest} with the text "APPLIED CRC32HEX": the number of applied
 * entries and their digest. An optional second file, {@code state}, pads it to any size.
 */
final class BenchMachine extends StateMachineAdapter {
    private static final String DIGEST = "digest";
    private static final String STATE = "state";

    private final int stateMib;
    private final Digest digest = new Digest();
    private long applied;
    private volatile boolean isLeader;

    BenchMachine(int stateMib) {
        this.stateMib = stateMib;
    }

    boolean isLeader() {
        return isLeader;
    }

    synchronized long applied() {
        return applied;
    }

    /** Returns the JSON line that the process prints on exit. */
    synchronized String exitReport(String self) {
        return String.format("{\"peer\":\"%s\",\"self\":\"%s\",\"applied\":%d,\"digest\":\"%08x\"}",
            Load.PEER, self, applied, digest.value());
    }

    @Override
    public void onApply(Iterator entries) {
        while (entries.hasNext()) {
            synchronized (this) {
                digest.update(entries.getData().duplicate());
                applied++;
            }
            Closure done = entries.done();
            if (done != null) {
                done.run(Status.OK());
            }
            entries.next();
        }
    }

    @Override
    public void onLeaderStart(long term) {
        isLeader = true;
    }

    @Override
    public void onLeaderStop(Status reason) {
        isLeader = false;
    }

    @Override
    public void onSnapshotSave(SnapshotWriter writer, Closure done) {
        long count;
        String text;
        synchronized (this) {
            count = applied;
            text = String.format("%d %08x", applied, digest.value());
        }
        // Save on another thread, so that entries can be applied meanwhile.
        new Thread(() -> save(writer, count, text, done), "snapshot").start();
    }

    private void save(SnapshotWriter writer, long count, String text, Closure done) {
        try {
            Path dir = Path.of(writer.getPath());
            Files.writeString(dir.resolve(DIGEST), text);
            boolean added = writer.addFile(DIGEST);
            if (stateMib > 0) {
                StateFile.write(dir.resolve(STATE), count, stateMib);
                added &= writer.addFile(STATE);
            }
            done.run(added ? Status.OK() : new Status(RaftError.EIO, "addFile"));
        } catch (Exception error) {
            done.run(new Status(RaftError.EIO, "%s", error));
        }
    }

    @Override
    public boolean onSnapshotLoad(SnapshotReader reader) {
        try {
            Path dir = Path.of(reader.getPath());
            String[] fields = Files.readString(dir.resolve(DIGEST)).trim().split(" ");
            long count = Long.parseLong(fields[0]);
            if (Files.exists(dir.resolve(STATE))) {
                StateFile.check(dir.resolve(STATE), count);
            }
            synchronized (this) {
                applied = count;
                digest.restart(Long.parseLong(fields[1], 16));
            }
            System.err.println("snapshot loaded: " + fields[0] + " " + fields[1]);
            return true;
        } catch (Exception error) {
            error.printStackTrace();
            return false;
        }
    }
}
