import io.lettuce.core.*;
import io.lettuce.core.api.sync.RedisCommands;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.output.StatusOutput;
import io.lettuce.core.protocol.CommandType;
import java.io.File;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisTemplate;
import org.springframework.data.redis.serializer.RedisSerializer;
import org.springframework.session.*;
import org.springframework.session.data.redis.RedisSessionRepository;

/** Checks Spring Session and Lettuce. See ../libraries.py for the arguments. */
class SpringSession {
    static void expect(Object actual, Object expected) {
        if (!Objects.equals(actual, expected)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }

    static RedisSessionRepository connect(String port, String namespace) {
        var factory = new LettuceConnectionFactory("127.0.0.1", Integer.parseInt(port));
        factory.afterPropertiesSet();
        var template = new RedisTemplate<String, Object>();
        template.setConnectionFactory(factory);
        template.setKeySerializer(RedisSerializer.string());
        template.setHashKeySerializer(RedisSerializer.string());
        template.afterPropertiesSet();
        var repository = new RedisSessionRepository(template);
        repository.setRedisKeyNamespace(namespace);
        return repository;
    }

    /** Creates a session, changes its ID through the other repository, and returns the new ID. */
    static <S extends Session> String login(SessionRepository<S> a, SessionRepository<S> b) {
        S created = a.createSession();
        created.setAttribute("user", created.getId());
        a.save(created);
        S found = b.findById(created.getId());
        String id = found.changeSessionId();
        found.setAttribute("cart", List.of(1, 2));
        b.save(found);
        expect(a.findById(created.getId()), null);
        expect(a.findById(id).getAttribute("user"), created.getId());
        expect(a.findById(id).getAttribute("cart"), List.of(1, 2));
        return id;
    }

    static void visit(RedisSessionRepository a, RedisSessionRepository b) {
        String id = login(a, b);
        a.deleteById(id);
        expect(b.findById(id), null);
    }

    static void abortTransaction(RedisCommands<String, String> redis) {
        String key = UUID.randomUUID().toString();
        redis.multi();
        redis.incr(key);
        // The server rejects GET without a key, and aborts the transaction.
        redis.dispatch(CommandType.GET, new StatusOutput<>(StringCodec.UTF8));
        try {
            throw new AssertionError("EXEC returned " + redis.exec());
        } catch (RedisCommandExecutionException error) {
            expect(error.getMessage().split(" ")[0], "EXECABORT");
        }
        expect(redis.incr(key), 1L);
        redis.multi();
        redis.incr(key);
        expect(redis.exec().get(0), 2L);
    }

    public static void main(String[] args) throws Exception {
        // changeSessionId uses RENAME, which needs the hash tag.
        String namespace = args[2] + "spring:session";
        RedisSessionRepository a = connect(args[0], namespace), b = connect(args[1], namespace);
        var redis = RedisClient.create("redis://127.0.0.1:" + args[0]).connect().sync();
        var tasks = new ArrayList<>(List.of(Executors.callable(() -> abortTransaction(redis))));
        tasks.addAll(Collections.nCopies(4, Executors.callable(() -> visit(a, b))));
        tasks.addAll(Collections.nCopies(4, Executors.callable(() -> visit(b, a))));
        var pool = new ForkJoinPool(tasks.size());
        while (!new File(args[3]).exists()) {
            for (var result : pool.invokeAll(tasks)) result.get();
            System.out.println("round");
        }
        // findById hides an expired session even if its key exists, so this checks the key.
        a.setDefaultMaxInactiveInterval(Duration.ofSeconds(2));
        String key = namespace + ":sessions:" + login(a, b);
        expect(redis.exists(key), 1L);
        Thread.sleep(3000);
        expect(redis.exists(key), 0L);
    }
}
