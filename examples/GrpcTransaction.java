// Moves 10 from savings to cash through a generated gRPC stub. If a node fails, it never moves the amount twice.
//
// It needs grpc-netty, grpc-protobuf, grpc-stub and gson. With grpc-services, it also avoids nodes that are not ready.
// In the root of the repository, with those libraries in CLASSPATH:
//
//     mkdir -p classes && protoc -I proto --java_out=classes --grpc-java_out=classes proto/kvnode/v1/*.proto
//     javac -d classes -sourcepath classes examples/GrpcTransaction.java
//     KVNODE_TOKEN_FILE=app.credential java -cp "classes:$CLASSPATH" GrpcTransaction [HOST:PORT [TIMES]]
//
// HOST should resolve to all nodes, and be in their certificates. Leave out the variable if the ring requires no login.

import com.google.gson.Gson;
import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.StatusRuntimeException;
import io.grpc.TlsChannelCredentials;
import io.grpc.stub.MetadataUtils;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.SecureRandom;
import java.security.Security;
import java.util.Base64;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import kvnode.v1.KvOuterClass.GetRequest;
import kvnode.v1.KvOuterClass.Operation;
import kvnode.v1.KvOuterClass.PutRequest;
import kvnode.v1.TransactionsGrpc;
import kvnode.v1.TransactionsOuterClass.CommitRequest;
import kvnode.v1.TransactionsOuterClass.CommitResponse;
import kvnode.v1.TransactionsOuterClass.ExecuteRequest;
import kvnode.v1.TransactionsOuterClass.ExecuteResponse;
import kvnode.v1.TransactionsOuterClass.PointRequest;
import kvnode.v1.ValueOuterClass.Value;

public class GrpcTransaction {
    private static final SecureRandom RANDOM = new SecureRandom();

    public static void main(String[] args) throws IOException {
        // Replaced nodes return at new addresses. By default, gRPC and the JVM each keep those of a name for 30 s.
        System.setProperty("networkaddress.cache.ttl", "1");
        Security.setProperty("networkaddress.cache.ttl", "1");
        ManagedChannel channel = connect(args.length > 0 ? args[0] : "127.0.0.1:8000", System.getenv("KVNODE_TOKEN_FILE"));
        try {
            for (int left = args.length > 1 ? Integer.parseInt(args[1]) : 1; left > 0; left--) {
                transfer(TransactionsGrpc.newBlockingStub(channel), "savings", "cash", 10);
            }
        } finally {
            channel.shutdownNow();
        }
    }

    static ManagedChannel connect(String target, String credentialFile) throws IOException {
        ChannelCredentials security = InsecureChannelCredentials.create();
        Metadata headers = new Metadata();
        if (credentialFile != null && !credentialFile.isEmpty()) {
            // Its parts are the kind, the token, the certificate of each CA, and a checksum.
            String[] parts = Files.readString(Path.of(credentialFile)).strip().split("\\.");
            StringBuilder pem = new StringBuilder();
            for (int i = 2; i < parts.length - 1; i++) {
                String body = Base64.getMimeEncoder().encodeToString(Base64.getUrlDecoder().decode(parts[i]));
                pem.append("-----BEGIN CERTIFICATE-----\n" + body + "\n-----END CERTIFICATE-----\n");
            }
            security = TlsChannelCredentials.newBuilder().trustManager(new ByteArrayInputStream(pem.toString().getBytes())).build();
            headers.put(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER), "Bearer " + parts[1]);
        }
        @SuppressWarnings("unchecked")
        Map<String, ?> config = new Gson().fromJson(Files.readString(Path.of("proto/grpc-service-config.json")), Map.class);
        return Grpc.newChannelBuilder(target, security)
                .defaultServiceConfig(config)
                .enableRetry()
                // A request is retried only if it fits into both buffers, which have 1 MiB and 16 MiB by default.
                .perRpcBufferLimit(128 << 20)
                .retryBufferSize(256 << 20)
                // Pings close the connection to a silent node, so that its calls are retried at another one.
                .keepAliveTime(10, TimeUnit.SECONDS)
                .keepAliveTimeout(5, TimeUnit.SECONDS)
                .maxInboundMessageSize(128 << 20)
                .intercept(MetadataUtils.newAttachHeadersInterceptor(headers))
                .build();
    }

    static void transfer(TransactionsGrpc.TransactionsBlockingStub stub, String source, String target, long amount) {
        for (int conflicts = 0; ; conflicts++) {
            ExecuteResponse read = stub.execute(
                    ExecuteRequest.newBuilder().addOperations(get(source)).addOperations(get(target)).setConflicts(conflicts).build());
            // A missing key has no `get`, and so counts as 0.
            long have = read.getResults(0).getGet().getValue().getIntegerValue();
            long had = read.getResults(1).getGet().getValue().getIntegerValue();
            // With the point and the id, the commit is applied at most once, however often and however late it arrives.
            ByteString point = stub.point(PointRequest.newBuilder().setKey(source).build()).getPoint();
            byte[] id = new byte[16];
            RANDOM.nextBytes(id);
            CommitResponse done;
            try {
                done = stub.commit(CommitRequest.newBuilder()
                        .setCommitId(ByteString.copyFrom(id))
                        .setPoint(point)
                        .setLog(read.getLog())
                        .addOperations(put(source, have - amount))
                        .addOperations(put(target, had + amount))
                        .setConflicts(conflicts)
                        .build());
            } catch (StatusRuntimeException error) {
                // An error speaks only for the channel's last sending, so only a denial lets the transaction start again.
                throw new IllegalStateException("it is not known whether the amount was moved", error);
            }
            if (!done.getCommitted()) {
                if ("KV-TX-001".equals(done.getDenial().getMetadataMap().get("code"))) {
                    continue;
                }
                throw new IllegalStateException("nothing was moved: " + done.getDenial().getMessage());
            }
            System.out.println(source + ": " + (have - amount) + ", " + target + ": " + (had + amount));
            return;
        }
    }

    static Operation get(String key) {
        return Operation.newBuilder().setGet(GetRequest.newBuilder().setKey(key)).build();
    }

    static Operation put(String key, long number) {
        Value value = Value.newBuilder().setIntegerValue(number).build();
        return Operation.newBuilder().setPut(PutRequest.newBuilder().setKey(key).setValue(value)).build();
    }
}
