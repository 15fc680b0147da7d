package demo;

import com.alipay.sofa.jraft.CliService;
import com.alipay.sofa.jraft.Closure;
import com.alipay.sofa.jraft.Iterator;
import com.alipay.sofa.jraft.Node;
import com.alipay.sofa.jraft.RaftGroupService;
import com.alipay.sofa.jraft.closure.ReadIndexClosure;
import com.alipay.sofa.jraft.conf.Configuration;
import com.alipay.sofa.jraft.core.StateMachineAdapter;
import com.alipay.sofa.jraft.entity.PeerId;
import com.alipay.sofa.jraft.entity.Task;
import com.alipay.sofa.jraft.option.NodeOptions;
import com.alipay.sofa.jraft.rpc.RpcProcessor;
import com.alipay.sofa.jraft.rpc.RpcServer;
import java.nio.ByteBuffer;

/** The Java snippets of the table in {@code docs/reference/sofajraft.md}. Compiled, but never run. */
final class Snippets extends StateMachineAdapter {
    private long total;

    static Node start(NodeOptions options, Configuration members, String data, Snippets machine, PeerId me) {
        options.setElectionTimeoutMs(500);
        options.setInitialConf(members);
        options.setLogUri(data + "/log");
        options.setFsm(machine);
        Node node = new RaftGroupService("counter", me, options).start();
        return node;
    }

    static void useNode(Node node, ByteBuffer command, Closure done, ReadIndexClosure closure, PeerId peer) {
        node.apply(new Task(command, done));
        node.readIndex(new byte[0], closure);
        node.snapshot(done);
        node.addPeer(peer, done);
        node.transferLeadershipTo(peer);
    }

    static void registerProcessor(RpcServer rpcServer, RpcProcessor<?> processor) {
        rpcServer.registerProcessor(processor);
    }

    static void administer(CliService cli, Configuration members, PeerId leader) {
        cli.getLeader("counter", members, leader);
    }

    @Override
    public void onApply(Iterator entries) {
        for (; entries.hasNext(); entries.next()) total += entries.getData().getLong();
    }
}
