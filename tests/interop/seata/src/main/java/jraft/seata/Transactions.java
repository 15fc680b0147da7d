package jraft.seata;

import io.seata.core.exception.TransactionException;
import io.seata.core.model.GlobalStatus;
import io.seata.tm.TMClient;
import io.seata.tm.api.GlobalTransaction;
import io.seata.tm.api.GlobalTransactionContext;

/**
 * A Seata client that begins and commits global transactions sequentially, and prints how many
 * committed. Each transaction appends several entries to the servers' Raft log.
 *
 * <p>Arguments: the number of transactions, and the seconds for which to retry the first one. A new
 * leader briefly rejects transactions.
 */
public final class Transactions {
    private Transactions() {
    }

    public static void main(String[] args) throws InterruptedException {
        int total = Integer.parseInt(args[0]);
        long deadline = System.nanoTime() + Integer.parseInt(args[1]) * 1_000_000_000L;
        TMClient.init("jraft", "default_tx_group");
        int committed = 0;
        int finished = 0;
        while (finished < total) {
            if (runTransaction()) {
                committed++;
                finished++;
            } else if (committed > 0 || System.nanoTime() > deadline) {
                finished++;
            } else {
                Thread.sleep(200);
            }
        }
        System.out.println("committed " + committed);
        System.exit(0);
    }

    private static boolean runTransaction() {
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
