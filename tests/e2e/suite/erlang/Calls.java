import com.ericsson.otp.erlang.*;
import java.io.IOException;

/** Calls a node on this machine through JInterface, in the forms that Scalaris' Java client uses. */
public class Calls {
    static final String COOKIE = "chocolate chip cookie";
    static OtpConnection connection;

    public static void main(String[] args) throws Exception {
        OtpSelf self = new OtpSelf("client@localhost", COOKIE);
        // The node first offers the name with the client's host, and then the one with its address.
        try {
            self.connect(new OtpPeer("node1@127.0.0.1"));
        } catch (IOException rejected) {
            self.connect(new OtpPeer("node1@127.0.0.1")).close();
        }
        connection = self.connect(new OtpPeer("node1@localhost"));

        // Unlike Erlang, Java sends a list of small integers in another form than a string.
        OtpErlangObject numbers = list(new OtpErlangInt(65), new OtpErlangInt(66)), text = new OtpErlangString("AB");
        expect("[{ok}]", each(request("write", "k", pack(numbers))));
        expect("[{ok}]", each(request("test_and_set", "k", pack(text), pack(list(text, numbers, text)))));
        expect("[{ok}]", each(request("add_del_on_list", "k", pack(list(atom("x"))), pack(list(numbers, numbers)))));
        expect("[x,\"AB\"]", unpack(each(request("read", "k"))));
        expect("{[\"AB\"],2}", unpack(each(request("read", "k", tuple(atom("sublist"), new OtpErlangInt(-1), new OtpErlangInt(1))))));
        expect("[{ok}]", each(request("write", "t", pack(tuple(atom("a"), numbers)))));
        expect("[{ok}]", each(request("test_and_set", "t", pack(tuple(atom("a"), text)), new OtpErlangDouble(Double.NaN))));
        expect("[{ok,NaN}]", each(request("read", "t")));

        // The client merges the logs of separate steps.
        OtpErlangObject first = entry(request("add_on_nr", "a", new OtpErlangInt(1)));
        OtpErlangObject second = entry(request("add_on_nr", "b", new OtpErlangInt(2)));
        OtpErlangObject commit = list(tuple(atom("commit")));
        expect("{[],[{ok}]}", call("req_list", list(second, first), commit));
        expect("[{ok,1},{ok,2}]", each(request("read", "a"), request("read", "b")));
        expect("{[],[{fail,abort,[\"a\"]}]}", call("req_list", list(first), commit));
        connection.close();
    }

    static OtpErlangObject call(String function, OtpErlangObject... arguments) throws Exception {
        connection.sendRPC("api_txc", function, arguments);
        return connection.receiveRPC();
    }

    static OtpErlangObject each(OtpErlangObject... requests) throws Exception {
        return call("req_list_commit_each", list(requests));
    }

    /** The only entry of the log after a first step. */
    static OtpErlangObject entry(OtpErlangObject request) throws Exception {
        return ((OtpErlangList) ((OtpErlangTuple) call("req_list", list(request))).elementAt(0)).elementAt(0);
    }

    static OtpErlangObject request(String name, String key, OtpErlangObject... arguments) {
        OtpErlangObject[] fields = new OtpErlangObject[2 + arguments.length];
        fields[0] = atom(name);
        fields[1] = new OtpErlangString(key);
        System.arraycopy(arguments, 0, fields, 2, arguments.length);
        return tuple(fields);
    }

    static OtpErlangObject pack(OtpErlangObject value) {
        OtpOutputStream out = new OtpOutputStream();
        out.write1(OtpExternal.versionTag);
        out.write_compressed(value);
        return new OtpErlangBinary(out.toByteArray());
    }

    /** The value in the result of one read. */
    static OtpErlangObject unpack(OtpErlangObject results) throws Exception {
        OtpErlangObject packed = ((OtpErlangTuple) ((OtpErlangList) results).elementAt(0)).elementAt(1);
        return new OtpInputStream(((OtpErlangBinary) packed).binaryValue()).read_any();
    }

    static void expect(String expected, OtpErlangObject actual) {
        if (!expected.equals(actual.toString())) {
            throw new AssertionError("got " + actual + ", not " + expected);
        }
    }

    static OtpErlangObject atom(String name) {
        return new OtpErlangAtom(name);
    }

    static OtpErlangObject list(OtpErlangObject... elements) {
        return new OtpErlangList(elements);
    }

    static OtpErlangObject tuple(OtpErlangObject... elements) {
        return new OtpErlangTuple(elements);
    }
}
