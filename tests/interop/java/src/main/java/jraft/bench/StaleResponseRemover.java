package jraft.bench;

import com.alipay.sofa.jraft.rpc.RpcRequests.AppendEntriesRequest;
import com.alipay.sofa.jraft.rpc.impl.BoltRpcServer;
import java.lang.reflect.Field;
import java.util.Map;
import java.util.Queue;

/**
 * Reports and ends a stall that SOFAJRaft causes, so that the tests can fail on any other stall.
 *
 * <p>A follower sends its AppendEntries responses in the order of sequence numbers, which restart
 * when a connection closes. A late response for the closed connection thus duplicates a number,
 * and then blocks the queue. See "Limits of mixed groups" in docs/reference/sofajraft.md.
 */
final class StaleResponseRemover implements Runnable {
    private final Map<?, Map<?, ?>> contextsByGroup;

    StaleResponseRemover(BoltRpcServer server) {
        Map<String, ?> processors = field(server.getServer(), "userProcessors");
        Object processor = field(processors.get(AppendEntriesRequest.class.getName()), "val$processor");
        contextsByGroup = field(processor, "peerRequestContexts");
    }

    @Override
    public void run() {
        contextsByGroup.values().forEach(contexts -> contexts.values().forEach(this::removeStale));
    }

    private void removeStale(Object context) {
        Queue<?> queue = field(context, "responseQueue");
        synchronized (queue) {
            int next = field(context, "nextRequiredSequence");
            if (queue.removeIf(response -> (int) field(response, "sequence") < next)) {
                System.err.println("removed a stale response");
            }
        }
    }

    @SuppressWarnings("unchecked")
    private static <T> T field(Object object, String name) {
        try {
            Field field = object.getClass().getDeclaredField(name);
            field.setAccessible(true);
            return (T) field.get(object);
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException(error);
        }
    }
}
