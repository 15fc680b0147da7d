package jraft.bench;

import java.io.BufferedInputStream;
import java.io.BufferedOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;

/**
 * A large snapshot file. Its content is derived from the number of applied entries, so it can be
 * verified on load. {@code jraft-bench} writes the same bytes.
 */
final class StateFile {
    private static final int BLOCK_SIZE = 1 << 20;

    private StateFile() {
    }

    static void write(Path path, long applied, int mib) throws IOException {
        try (OutputStream out = new BufferedOutputStream(Files.newOutputStream(path))) {
            for (int number = 0; number < mib; number++) {
                out.write(block(applied, number));
            }
        }
    }

    /** Throws if the file is corrupt or belongs to another snapshot. */
    static void check(Path path, long applied) throws IOException {
        try (InputStream in = new BufferedInputStream(Files.newInputStream(path))) {
            byte[] actual = in.readNBytes(BLOCK_SIZE);
            for (int number = 0; actual.length > 0; number++, actual = in.readNBytes(BLOCK_SIZE)) {
                if (!Arrays.equals(actual, block(applied, number))) {
                    throw new IOException("MiB " + number + " does not match the state after " + applied + " entries");
                }
            }
        }
    }

    /** Returns one block of incompressible SplitMix64 output. */
    private static byte[] block(long applied, int number) {
        ByteBuffer block = ByteBuffer.allocate(BLOCK_SIZE).order(ByteOrder.LITTLE_ENDIAN);
        for (long counter = ((applied << 24) + number) * BLOCK_SIZE; block.hasRemaining(); counter++) {
            long mixed = counter * 0x9e3779b97f4a7c15L;
            mixed = (mixed ^ (mixed >>> 30)) * 0xbf58476d1ce4e5b9L;
            block.putLong(mixed ^ (mixed >>> 27));
        }
        return block.array();
    }
}
