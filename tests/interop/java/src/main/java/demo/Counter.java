package demo;

import com.alipay.sofa.jraft.Closure;
import com.alipay.sofa.jraft.Iterator;
import com.alipay.sofa.jraft.Node;
import com.alipay.sofa.jraft.RaftGroupService;
import com.alipay.sofa.jraft.RouteTable;
import com.alipay.sofa.jraft.Status;
import com.alipay.sofa.jraft.conf.Configuration;
import com.alipay.sofa.jraft.core.StateMachineAdapter;
import com.alipay.sofa.jraft.entity.PeerId;
import com.alipay.sofa.jraft.entity.Task;
import com.alipay.sofa.jraft.error.RaftError;
import com.alipay.sofa.jraft.option.CliOptions;
import com.alipay.sofa.jraft.option.NodeOptions;
import com.alipay.sofa.jraft.rpc.RpcContext;
import com.alipay.sofa.jraft.rpc.RpcProcessor;
import com.alipay.sofa.jraft.rpc.impl.cli.CliClientServiceImpl;
import com.alipay.sofa.jraft.storage.snapshot.SnapshotReader;
import com.alipay.sofa.jraft.storage.snapshot.SnapshotWriter;
import java.io.File;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Scanner;

/** The Java member for the {@code java_member} example, with the same data formats. */
public final class Counter extends StateMachineAdapter implements RpcProcessor<Add> {
    private static final String GROUP = "counter";
    private static final int TIMEOUT_MS = 5000;

    private Node node;
    private long total;

    public static void main(String[] args) throws Exception {
        if (args.length != 3) {
            throw new IllegalArgumentException("arguments: ME PEERS DATA_DIR");
        }
        new Counter().run(args[0], args[1], args[2]);
        System.exit(0);
    }

    private void run(String me, String peers, String data) throws Exception {
        Add.register();
        new File(data).mkdirs();
        Configuration members = new Configuration();
        PeerId self = new PeerId();
        if (!members.parse(peers) || !self.parse(me)) {
            throw new IllegalArgumentException("invalid address " + me + " or peers " + peers);
        }
        NodeOptions options = new NodeOptions();
        options.setFsm(this);
        options.setInitialConf(members);
        options.setLogUri(data + "/log");
        options.setRaftMetaUri(data + "/raft_meta");
        options.setSnapshotUri(data + "/snapshot");
        RaftGroupService service = new RaftGroupService(GROUP, self, options);
        node = service.start(false);
        service.getRpcServer().registerProcessor(this);
        service.getRpcServer().init(null);
        sendNumbers(members);
        service.shutdown();
        service.join();
    }

    /** Reads numbers from stdin and sends them to the leader. */
    private void sendNumbers(Configuration members) throws Exception {
        CliClientServiceImpl client = new CliClientServiceImpl();
        client.init(new CliOptions());
        RouteTable.getInstance().updateConfiguration(GROUP, members);
        Scanner lines = new Scanner(System.in);
        while (lines.hasNextLine()) {
            try {
                Add add = new Add(Long.parseLong(lines.nextLine().trim()));
                RouteTable.getInstance().refreshLeader(client, GROUP, TIMEOUT_MS);
                PeerId leader = RouteTable.getInstance().selectLeader(GROUP);
                Add response = (Add) client.getRpcClient().invokeSync(leader.getEndpoint(), add, TIMEOUT_MS);
                System.out.println(response.number);
            } catch (Exception error) {
                System.out.println(error);
            }
        }
    }

    @Override
    public void onApply(Iterator entries) {
        for (; entries.hasNext(); entries.next()) {
            total += entries.getData().duplicate().getLong();
            if (entries.done() != null) {
                ((Responder) entries.done()).total = total;
                entries.done().run(Status.OK());
            }
        }
    }

    @Override
    public void onSnapshotSave(SnapshotWriter writer, Closure done) {
        try {
            Files.write(Path.of(writer.getPath(), "total"), Add.toBytes(total));
            done.run(writer.addFile("total") ? Status.OK() : new Status(RaftError.EIO, "addFile"));
        } catch (Exception error) {
            done.run(new Status(RaftError.EIO, "%s", error));
        }
    }

    @Override
    public boolean onSnapshotLoad(SnapshotReader reader) {
        try {
            total = ByteBuffer.wrap(Files.readAllBytes(Path.of(reader.getPath(), "total"))).getLong();
            return true;
        } catch (Exception error) {
            error.printStackTrace();
            return false;
        }
    }

    @Override
    public void onLeaderStart(long term) {
        System.out.println("leader of term " + term);
    }

    @Override
    public String interest() {
        return Add.class.getName();
    }

    @Override
    public void handleRequest(RpcContext context, Add request) {
        node.apply(new Task(ByteBuffer.wrap(Add.toBytes(request.number)), new Responder(context)));
    }

    /** Responds to a request when its entry is applied. */
    private static final class Responder implements Closure {
        private final RpcContext context;
        private long total;

        private Responder(RpcContext context) {
            this.context = context;
        }

        @Override
        public void run(Status status) {
            // For brevity, a failure gets no response, and the caller times out.
            if (status.isOk()) {
                context.sendResponse(new Add(total));
            }
        }
    }
}
