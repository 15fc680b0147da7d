// Checks redsync. See ../libraries.py for the arguments.
package main

import (
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

func must(ok bool, err error) {
	if !ok || err != nil {
		log.Panicf("check failed; error: %v", err)
	}
}

func connect(port string) *redsync.Redsync {
	return redsync.New(goredis.NewPool(redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + port})))
}

func hold(mutex *redsync.Mutex, holders *atomic.Int32) {
	must(true, mutex.Lock())
	must(holders.Add(1) == 1, nil)
	// Extending instead of sleeping keeps a command in progress when the leader is killed.
	for start := time.Now(); time.Since(start) < 100*time.Millisecond; {
		must(mutex.Extend())
	}
	holders.Add(-1)
	must(mutex.Unlock())
}

func main() {
	clients := []*redsync.Redsync{connect(os.Args[1]), connect(os.Args[2])}
	for _, err := os.Stat(os.Args[4]); err != nil; _, err = os.Stat(os.Args[4]) {
		var group sync.WaitGroup
		for range 8 {
			name, holders := rand.Text(), new(atomic.Int32)
			for i := range 4 {
				group.Go(func() { hold(clients[i%2].NewMutex(name), holders) })
			}
		}
		group.Wait()
		fmt.Println("round")
	}
	must(true, clients[0].NewMutex("expiry", redsync.WithExpiry(2*time.Second)).Lock())
	must(clients[1].NewMutex("expiry").TryLock() != nil, nil)
	time.Sleep(3 * time.Second)
	must(true, clients[1].NewMutex("expiry").TryLock())
}
