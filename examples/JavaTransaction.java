// Moves 30 from alice to bob in one transaction, with Scalaris' Java client and its default properties.
//
//     kvnode --erlang-listen 127.0.0.1 &
//     java -cp scalaris.jar:OtpErlang.jar examples/JavaTransaction.java

import de.zib.scalaris.AbortException;
import de.zib.scalaris.Transaction;
import de.zib.scalaris.TransactionSingleOp;

public class JavaTransaction {
    public static void main(String[] args) throws Exception {
        TransactionSingleOp store = new TransactionSingleOp();
        store.write("alice", 100);
        store.write("bob", 0);
        transfer("alice", "bob", 30);
        System.out.println("alice has " + store.read("alice").intValue() + ", bob has " + store.read("bob").intValue());
        store.closeConnection();
    }

    static void transfer(String from, String to, int amount) throws Exception {
        Transaction transaction = new Transaction();
        try {
            while (true) {
                int balance = transaction.read(from).intValue();
                if (balance < amount) {
                    throw new IllegalStateException("insufficient funds");
                }
                transaction.write(from, balance - amount);
                transaction.addOnNr(to, amount);
                try {
                    transaction.commit();
                    return;
                } catch (AbortException conflict) {
                    // Not applied, so start again. After an UnknownException the outcome is unknown.
                    transaction.abort();
                }
            }
        } finally {
            transaction.closeConnection();
        }
    }
}
