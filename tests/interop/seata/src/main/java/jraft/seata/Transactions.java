package jraft.seata;

import io.seata.core.exception.TransactionException;
import io.seata.core.model.GlobalStatus;
import io.seata.tm.TMClient;
import io.seata.tm.api.GlobalTransaction;
import io.seata.tm.api.GlobalTransactionContext;

/**
 * A client of Seata: begins and commits global transactions, one after the other, and prints how many were committed.
 * Each is several entries in the Raft log of the servers.
 *
 * <p>Arguments: how many, and for how many seconds the first one is tried again, since a server that has just become
 * the leader refuses transactions for a moment.
 */
public final class Transactions {
    private Transactions() {
    }

    public static void main(String[] args) throws InterruptedException {
        int wanted = Integer.parseInt(args[0]);
        long deadline = System.nanoTime() + Integer.parseInt(args[1]) * 1_000_000_000L;
        TMClient.init("jraft", "default_tx_group");
        int committed = 0;
        int tried = 0;
        while (tried < wanted) {
            if (commits()) {
                committed++;
                tried++;
            } else if (committed > 0 || System.nanoTime() > deadline) {
                tried++;
            } else {
                Thread.sleep(200);
            }
        }
        System.out.println("committed " + committed);
        System.exit(0);
    }

    private static boolean commits() {
        try {
            GlobalTransaction transaction = GlobalTransactionContext.createNew();
            transaction.begin(20_000);
            transaction.commit();
            return transaction.getLocalStatus() == GlobalStatus.Committed;
        } catch (TransactionException | RuntimeException error) {
            System.out.println("not committed: " + error);
            return false;
        }
    }
}
