package demo;

import com.alipay.remoting.CustomSerializerManager;
import com.alipay.remoting.DefaultCustomSerializer;
import com.alipay.remoting.InvokeContext;
import com.alipay.remoting.rpc.RequestCommand;
import com.alipay.remoting.rpc.ResponseCommand;
import com.alipay.remoting.rpc.protocol.RpcRequestCommand;
import com.alipay.remoting.rpc.protocol.RpcResponseCommand;
import java.io.Serializable;
import java.nio.ByteBuffer;

/**
 * A request with the number to add, or a response with the new total. Encoded as an 8-byte
 * big-endian integer, so that the Rust members can decode it.
 */
public final class Add implements Serializable {
    private static final long serialVersionUID = 1;

    final long number;

    Add(long number) {
        this.number = number;
    }

    static byte[] toBytes(long number) {
        return ByteBuffer.allocate(Long.BYTES).putLong(number).array();
    }

    private static Add fromBytes(byte[] bytes) {
        return new Add(ByteBuffer.wrap(bytes).getLong());
    }

    /** Registers the serializer with SOFABolt. */
    static void register() {
        CustomSerializerManager.registerCustomSerializer(Add.class.getName(), new DefaultCustomSerializer() {
            @Override
            public <T extends RequestCommand> boolean serializeContent(T command, InvokeContext context) {
                RpcRequestCommand request = (RpcRequestCommand) command;
                request.setContent(toBytes(((Add) request.getRequestObject()).number));
                return true;
            }

            @Override
            public <T extends ResponseCommand> boolean serializeContent(T command) {
                RpcResponseCommand response = (RpcResponseCommand) command;
                response.setContent(toBytes(((Add) response.getResponseObject()).number));
                return true;
            }

            @Override
            public <T extends RequestCommand> boolean deserializeContent(T command) {
                RpcRequestCommand request = (RpcRequestCommand) command;
                request.setRequestObject(fromBytes(request.getContent()));
                return true;
            }

            @Override
            public <T extends ResponseCommand> boolean deserializeContent(T command, InvokeContext context) {
                RpcResponseCommand response = (RpcResponseCommand) command;
                response.setResponseObject(fromBytes(response.getContent()));
                return true;
            }
        });
    }
}
