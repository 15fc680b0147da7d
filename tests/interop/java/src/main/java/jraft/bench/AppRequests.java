package jraft.bench;

import com.alipay.sofa.jraft.JRaftUtils;
import com.alipay.sofa.jraft.entity.PeerId;
import com.alipay.sofa.jraft.error.RemotingException;
import com.alipay.sofa.jraft.option.RpcOptions;
import com.alipay.sofa.jraft.rpc.RpcClient;
import com.alipay.sofa.jraft.rpc.RpcContext;
import com.alipay.sofa.jraft.rpc.RpcProcessor;
import com.alipay.sofa.jraft.rpc.RpcServer;
import com.alipay.sofa.jraft.util.RpcFactoryHelper;
import com.google.protobuf.Message;
import com.google.protobuf.StringValue;
import java.util.Locale;

/** An application request over gRPC, whose response is its text in capitals. */
final class AppRequests implements RpcProcessor<StringValue> {
    private static final String NAME = StringValue.class.getName();
    private static final int TIMEOUT_MS = 1000;

    @Override
    public void handleRequest(RpcContext context, StringValue request) {
        context.sendResponse(message(request.getValue().toUpperCase(Locale.ROOT)));
    }

    @Override
    public String interest() {
        return NAME;
    }

    /** Serves the request, and calls each member until it has sent the right response. */
    static void check(RpcServer server, String members) throws Exception {
        RpcFactoryHelper.rpcFactory().registerProtobufSerializer(NAME, message(""));
        // The build for bolt does not have this class.
        Class.forName("com.alipay.sofa.jraft.rpc.impl.MarshallerHelper")
            .getMethod("registerRespInstance", String.class, Message.class)
            .invoke(null, NAME, message(""));
        server.registerProcessor(new AppRequests());

        RpcClient client = RpcFactoryHelper.rpcFactory().createRpcClient();
        client.init(new RpcOptions());
        for (PeerId member : JRaftUtils.getConfiguration(members)) {
            while (!call(client, member, "hello").equals("HELLO")) {
                Thread.sleep(TIMEOUT_MS);
            }
            // A Rust member rejects this text.
            System.err.println("response of " + member + ": " + call(client, member, "goodbye"));
        }
        System.err.println("application requests passed");
    }

    /** Returns the text of the response or of the error. */
    private static String call(RpcClient client, PeerId member, String text) throws InterruptedException {
        try {
            return ((StringValue) client.invokeSync(member.getEndpoint(), message(text), TIMEOUT_MS)).getValue();
        } catch (RemotingException error) {
            return error.toString();
        }
    }

    private static StringValue message(String text) {
        return StringValue.newBuilder().setValue(text).build();
    }
}
