package jraft.bench;

import com.alipay.sofa.jraft.Closure;
import com.alipay.sofa.jraft.Iterator;
import com.alipay.sofa.jraft.Status;
import com.alipay.sofa.jraft.core.StateMachineAdapter;
import com.alipay.sofa.jraft.entity.LocalFileMetaOutter.LocalFileMeta;
import com.alipay.sofa.jraft.error.RaftError;
import com.alipay.sofa.jraft.storage.snapshot.SnapshotReader;
import com.alipay.sofa.jraft.storage.snapshot.SnapshotWriter;
import com.google.protobuf.ByteString;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;

/**
 * Counts entries and keeps a CRC-32 of all their bytes in order.
 *
 * <p>A snapshot is a file {@code digest} with the text "APPLIED CRC32HEX": the number of applied
 * entries and their digest. An optional second file, {@code state}, pads it to any size. Each file
 * has metadata, and a load fails if that is missing or wrong.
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
            boolean added = writer.addFile(DIGEST, fileMeta(DIGEST, count, text));
            if (stateMib > 0) {
                StateFile.write(dir.resolve(STATE), count, stateMib);
                added &= writer.addFile(STATE, fileMeta(STATE, count, text));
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
            String text = Files.readString(dir.resolve(DIGEST)).trim();
            String[] fields = text.split(" ");
            long count = Long.parseLong(fields[0]);
            checkFileMeta(reader, DIGEST, count, text);
            if (Files.exists(dir.resolve(STATE))) {
                StateFile.check(dir.resolve(STATE), count);
                checkFileMeta(reader, STATE, count, text);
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

    /** Returns the metadata of a file. {@code jraft-bench} writes the same values. */
    private static LocalFileMeta fileMeta(String name, long count, String text) {
        byte[] userMeta = ByteBuffer.allocate(Long.BYTES).putLong(count).array();
        return LocalFileMeta.newBuilder()
            .setUserMeta(ByteString.copyFrom(userMeta))
            .setChecksum(name + " " + text)
            .build();
    }

    private static void checkFileMeta(SnapshotReader reader, String name, long count, String text)
        throws IOException {
        LocalFileMeta expected = fileMeta(name, count, text);
        LocalFileMeta actual = (LocalFileMeta) reader.getFileMeta(name);
        // The messages themselves differ, because a Rust node adds fields that Java does not know.
        boolean matches = actual != null
            && actual.getUserMeta().equals(expected.getUserMeta())
            && actual.getChecksum().equals(expected.getChecksum());
        if (!matches) {
            throw new IOException("wrong metadata of " + name + ": expected " + expected + ", got " + actual);
        }
    }
}
