package jraft.bench;

import com.alipay.sofa.jraft.CliService;
import com.alipay.sofa.jraft.RaftServiceFactory;
import com.alipay.sofa.jraft.Status;
import com.alipay.sofa.jraft.conf.Configuration;
import com.alipay.sofa.jraft.entity.PeerId;
import com.alipay.sofa.jraft.error.JRaftException;
import com.alipay.sofa.jraft.option.CliOptions;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;

/**
 * Runs the commands of SOFAJRaft's CliService against a group, and checks the membership after each.
 *
 * <p>Arguments: the group, its three members, and two more nodes that wait to be added.
 */
public final class CliCheck {
    private static CliService cli;
    private static String group;

    public static void main(String[] args) throws Exception {
        // Exit explicitly on an exception, because the service's threads would keep the JVM alive.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            fail(error.toString());
        });
        group = args[0];
        Configuration initialConf = new Configuration();
        if (!initialConf.parse(args[1])) {
            throw new IllegalArgumentException("invalid configuration: " + args[1]);
        }
        PeerId fourth = PeerId.parsePeer(args[2]);
        PeerId fifth = PeerId.parsePeer(args[3]);
        List<PeerId> initialPeers = new ArrayList<>(initialConf.listPeers());
        CliOptions options = new CliOptions();
        options.setTimeoutMs(20_000);
        cli = RaftServiceFactory.createAndInitCliService(options);

        // Any of the five nodes may become the leader, so leader discovery must query all of them.
        Configuration allNodes = new Configuration(initialPeers);
        allNodes.addPeer(fourth);
        allNodes.addPeer(fifth);

        assertMembers("startup", allNodes, initialPeers, Collections.emptyList());
        assertOk("addPeer", cli.addPeer(group, allNodes, fourth));
        assertMembers("addPeer", allNodes, withPeer(initialPeers, fourth), Collections.emptyList());
        assertRejected("addPeer again", cli.addPeer(group, allNodes, fourth));
        assertOk("transferLeader", cli.transferLeader(group, allNodes, fourth));
        assertLeader("transferLeader", allNodes, fourth);
        assertOk("removePeer of the leader", cli.removePeer(group, allNodes, fourth));
        assertMembers("removePeer", allNodes, initialPeers, Collections.emptyList());
        assertOk("addLearners", cli.addLearners(group, allNodes, Arrays.asList(fifth)));
        assertMembers("addLearners", allNodes, initialPeers, Arrays.asList(fifth));
        assertOk("removeLearners", cli.removeLearners(group, allNodes, Arrays.asList(fifth)));
        assertMembers("removeLearners", allNodes, initialPeers, Collections.emptyList());
        assertOk("resetLearners", cli.resetLearners(group, allNodes, Arrays.asList(fifth)));
        assertMembers("resetLearners", allNodes, initialPeers, Arrays.asList(fifth));
        assertOk("learner2Follower", cli.learner2Follower(group, allNodes, fifth));
        assertMembers("learner2Follower", allNodes, withPeer(initialPeers, fifth), Collections.emptyList());
        assertOk("snapshot", cli.snapshot(group, initialPeers.get(0)));
        assertOk("changePeers", cli.changePeers(group, allNodes, new Configuration(initialPeers)));
        assertMembers("changePeers", allNodes, initialPeers, Collections.emptyList());
        assertSamePeers("getAlivePeers", cli.getAlivePeers(group, allNodes), initialPeers);
        Status unknownGroup = cli.getLeader("absent", allNodes, new PeerId());
        if (unknownGroup.isOk() || !unknownGroup.getErrorMsg().contains("absent")) {
            fail("the error does not name the unknown group: " + unknownGroup);
        }
        System.out.println("unknown group: " + unknownGroup);
        cli.shutdown();
        System.out.println("all commands passed");
        System.exit(0);
    }

    private static List<PeerId> withPeer(List<PeerId> peers, PeerId peer) {
        List<PeerId> result = new ArrayList<>(peers);
        result.add(peer);
        return result;
    }

    private static void assertOk(String command, Status status) {
        System.out.println(command + ": " + status);
        if (!status.isOk()) {
            fail(command + " failed: " + status);
        }
    }

    private static void assertRejected(String command, Status status) {
        System.out.println(command + ": " + status);
        if (status.isOk()) {
            fail(command + " was not rejected");
        }
    }

    private static void assertMembers(String command, Configuration allNodes, List<PeerId> peers, List<PeerId> learners)
            throws InterruptedException {
        // A removed leader takes a moment to transfer leadership. Meanwhile, other nodes may still
        // report it as the leader, and it rejects requests.
        for (int attempt = 0; attempt < 50; attempt++) {
            try {
                assertSamePeers(command, cli.getPeers(group, allNodes), peers);
                assertSamePeers(command, cli.getLearners(group, allNodes), learners);
                return;
            } catch (IllegalStateException | JRaftException noLeader) {
                Thread.sleep(100);
            }
        }
        fail("no leader after " + command);
    }

    private static void assertLeader(String command, Configuration allNodes, PeerId expected) throws InterruptedException {
        PeerId actual = new PeerId();
        for (int attempt = 0; attempt < 50; attempt++) {
            if (cli.getLeader(group, allNodes, actual).isOk() && actual.equals(expected)) {
                return;
            }
            Thread.sleep(100);
        }
        fail("after " + command + " the leader is " + actual + ", expected " + expected);
    }

    private static void assertSamePeers(String command, List<PeerId> actual, List<PeerId> expected) {
        if (!new HashSet<>(actual).equals(new HashSet<>(expected))) {
            fail("after " + command + " the members are " + actual + ", expected " + expected);
        }
    }

    private static void fail(String reason) {
        System.out.println("FAILED: " + reason);
        System.exit(1);
    }

    private CliCheck() {}
}
