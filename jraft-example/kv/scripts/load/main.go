// Command load runs a closed loop of SET or GET against a Redis-protocol server or etcd, and prints
// the throughput and latency as JSON. bench.py runs it.
//
// One generator serves all systems, so that they get the same keys, values and timing. It checks
// every reply, and exits with status 1 at the first error.
package main

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

var (
	protocol   = flag.String("protocol", "redis", "redis, cluster (Redis Cluster) or etcd")
	servers    = flag.String("servers", "127.0.0.1:6379", "addresses, separated by commas")
	operation  = flag.String("operation", "set", "set, get, or fill, which sets each key once")
	clients    = flag.Int("clients", 64, "number of concurrent clients")
	pipeline   = flag.Int("pipeline", 1, "commands that a client sends before it awaits the replies")
	keyCount   = flag.Int("keys", 1_000_000, "size of the key space")
	valueBytes = flag.Int("value-bytes", 100, "size of a value")
	warmup     = flag.Duration("warmup", time.Second, "time before the measurement")
	duration   = flag.Duration("duration", 4*time.Second, "length of the measurement")
)

// A client sends one batch of commands at a time, and waits for all of their replies.
type client interface {
	set(keys []int) error
	// get fails unless each key has the value that set writes.
	get(keys []int) error
}

// A target is the set of servers under test.
type target interface {
	// connect returns client number i, and a function that draws a random key for it.
	connect(i int) (client, func() int)
}

func anyKey() int { return rand.IntN(*keyCount) }

func appendKey(buffer []byte, key int) []byte {
	buffer = append(buffer, "key:000000000000"...)
	for i := len(buffer) - 1; key > 0; i, key = i-1, key/10 {
		buffer[i] = byte('0' + key%10)
	}
	return buffer
}

// appendValue appends incompressible bytes that depend only on the key.
func appendValue(buffer []byte, key int) []byte {
	random, end := rand.NewPCG(uint64(key), 1), len(buffer)+*valueBytes
	for len(buffer) < end {
		buffer = binary.LittleEndian.AppendUint64(buffer, random.Uint64())
	}
	return buffer[:end]
}

func checkValue(key int, value []byte) error {
	if !bytes.Equal(value, appendValue(make([]byte, 0, 128), key)) {
		return fmt.Errorf("wrong value for %s: %q", appendKey(nil, key), value)
	}
	return nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func fill(servers target) {
	var next atomic.Int64
	var group sync.WaitGroup
	for i := range *clients {
		connection, _ := servers.connect(i)
		group.Go(func() {
			for {
				var keys []int
				end := int(next.Add(int64(*pipeline)))
				for key := end - *pipeline; key < min(end, *keyCount); key++ {
					keys = append(keys, key)
				}
				if len(keys) == 0 {
					return
				}
				check(connection.set(keys))
			}
		})
	}
	group.Wait()
}

// measure counts the batches that complete within the measurement. The latencies also include the
// batches that are in flight at its end, so that a stall at that point is not omitted.
func measure(servers target, send func(client, []int) error) map[string]float64 {
	connections, draws := make([]client, *clients), make([]func() int, *clients)
	for i := range connections {
		connections[i], draws[i] = servers.connect(i)
	}
	start := time.Now().Add(*warmup)
	end := start.Add(*duration)
	latencies := make([][]time.Duration, *clients)
	var completed atomic.Int64
	var group sync.WaitGroup
	for i, connection := range connections {
		group.Go(func() {
			keys := make([]int, *pipeline)
			for sent := time.Now(); sent.Before(end); {
				for j := range keys {
					keys[j] = draws[i]()
				}
				check(send(connection, keys))
				now := time.Now()
				if now.After(start) {
					latencies[i] = append(latencies[i], now.Sub(sent))
					if now.Before(end) {
						completed.Add(int64(len(keys)))
					}
				}
				sent = now
			}
		})
	}
	group.Wait()
	all := slices.Concat(latencies...)
	slices.Sort(all)
	return map[string]float64{
		"ops_per_s": float64(completed.Load()) / duration.Seconds(),
		"p50_us":    float64(all[len(all)/2].Microseconds()),
		"p99_us":    float64(all[len(all)*99/100].Microseconds()),
	}
}

func main() {
	flag.Parse()
	// The generator shares the CPUs with the servers, so trade memory for less garbage collection.
	debug.SetGCPercent(800)
	var system target
	switch addresses := strings.Split(*servers, ","); *protocol {
	case "redis":
		system = redisServers(addresses)
	case "cluster":
		system = newRedisCluster(addresses[0])
	case "etcd":
		system = newEtcd(addresses)
	default:
		log.Fatalf("unknown protocol: %s", *protocol)
	}
	switch *operation {
	case "fill":
		fill(system)
	case "set":
		check(json.NewEncoder(os.Stdout).Encode(measure(system, client.set)))
	case "get":
		check(json.NewEncoder(os.Stdout).Encode(measure(system, client.get)))
	default:
		log.Fatalf("unknown operation: %s", *operation)
	}
}
