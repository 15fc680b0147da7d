package jraft.bench;

import java.nio.ByteBuffer;
import java.util.zip.CRC32;

/**
 * A CRC-32 that can resume from a saved value, as needed after loading a snapshot. {@link CRC32}
 * cannot, so this class combines the saved value with the CRC of the later bytes, like zlib's
 * {@code crc32_combine}.
 */
final class Digest {
    private long prefixCrc;
    private final CRC32 suffixCrc = new CRC32();
    /** Number of bytes that {@code suffixCrc} covers. */
    private long length;

    void update(ByteBuffer bytes) {
        length += bytes.remaining();
        suffixCrc.update(bytes);
    }

    void restart(long value) {
        prefixCrc = value;
        length = 0;
        suffixCrc.reset();
    }

    long value() {
        return combine(prefixCrc, suffixCrc.getValue(), length);
    }

    /** Returns the CRC-32 of a concatenation, given both CRCs and the length of the second part. */
    private static long combine(long first, long second, long length) {
        long[] shift = new long[32]; // GF(2) matrix that appends one zero bit to a CRC.
        shift[0] = 0xedb88320L;
        for (int i = 1; i < 32; i++) {
            shift[i] = 1L << (i - 1);
        }
        shift = square(square(square(shift))); // Now appends one zero byte.
        for (; length > 0; length >>= 1, shift = square(shift)) {
            if ((length & 1) != 0) {
                first = multiply(shift, first);
            }
        }
        return first ^ second;
    }

    private static long multiply(long[] matrix, long vector) {
        long result = 0;
        for (int i = 0; vector != 0; i++, vector >>= 1) {
            if ((vector & 1) != 0) {
                result ^= matrix[i];
            }
        }
        return result;
    }

    private static long[] square(long[] matrix) {
        long[] result = new long[32];
        for (int i = 0; i < 32; i++) {
            result[i] = multiply(matrix, matrix[i]);
        }
        return result;
    }
}
