package jraft.bench;

import com.alipay.remoting.Connection;
import com.alipay.sofa.jraft.rpc.impl.BoltRpcServer;
import java.io.File;
import java.util.ArrayDeque;
import java.util.Deque;

/**
 * Closes one incoming connection whenever a trigger file appears, and then deletes the file. The
 * connections take turns. Unlike a reset from outside the process, this needs no privileges.
 */
final class ConnectionCloser implements Runnable {
    private final BoltRpcServer server;
    private final File trigger;
    private final Deque<Connection> queue = new ArrayDeque<>();

    ConnectionCloser(BoltRpcServer server, File trigger) {
        this.server = server;
        this.trigger = trigger;
    }

    @Override
    public void run() {
        if (!trigger.exists()) {
            return;
        }
        Deque<Connection> open = new ArrayDeque<>();
        server.getServer().getConnectionManager().getAll().values().forEach(open::addAll);
        open.removeIf(connection -> !connection.isFine());
        queue.retainAll(open);
        if (queue.isEmpty()) {
            queue.addAll(open);
        }
        if (!queue.isEmpty()) {
            System.err.println("closing 1 of " + open.size() + " connections");
            queue.remove().close();
            trigger.delete();
        }
    }
}
