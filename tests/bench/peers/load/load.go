// Package load implements the command line and the closed-loop load of jraft-bench for the Go
// libraries that jraft is compared with.
package load

import (
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// Args is the subset of jraft-bench's arguments that the comparison uses.
type Args struct {
	Self, Dir         string
	Peers             []string
	Warmup, Duration  time.Duration
	InFlight, Payload int
}

// Parse reads the command line and creates the data directory. Without --self and --data, the
// process is not a member.
func Parse() Args {
	var args Args
	flag.StringVar(&args.Self, "self", "", "address of this process")
	flag.StringVar(&args.Dir, "data", "", "data directory")
	flag.IntVar(&args.InFlight, "inflight", 64, "concurrent proposals")
	flag.IntVar(&args.Payload, "payload", 16, "bytes per proposal")
	peers := flag.String("peers", "", "comma-separated addresses of all processes")
	warmup := flag.Int("warmup", 2, "seconds of load before the measurement")
	seconds := flag.Int("seconds", 3, "seconds of measurement")
	flag.Parse()
	args.Peers = strings.Split(*peers, ",")
	args.Warmup, args.Duration = time.Duration(*warmup)*time.Second, time.Duration(*seconds)*time.Second
	if args.Self == "" && args.Dir == "" && *peers != "" {
		return args
	}
	if !slices.Contains(args.Peers, args.Self) {
		log.Fatalf("--self %q is not in --peers %q", args.Self, *peers)
	}
	Check(os.MkdirAll(args.Dir, 0o755))
	return args
}

// Check exits if err is not nil.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Must returns value, or exits if err is not nil.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Run waits until this process is the leader, runs the load, and prints one line of JSON.
// propose must block until the proposal is applied. Followers wait until they are killed.
func Run(args Args, isLeader func() bool, propose func([]byte) error) {
	for !isLeader() {
		time.Sleep(20 * time.Millisecond)
	}
	start := time.Now().Add(args.Warmup)
	end := start.Add(args.Duration)
	payload := make([]byte, args.Payload)
	perClient := make([][]time.Duration, args.InFlight)
	var clients sync.WaitGroup
	for i := range perClient {
		clients.Go(func() {
			for sentAt := time.Now(); sentAt.Before(end); {
				err := propose(payload)
				doneAt := time.Now()
				if err == nil && doneAt.After(start) && doneAt.Before(end) {
					perClient[i] = append(perClient[i], doneAt.Sub(sentAt))
				}
				sentAt = doneAt
			}
		})
	}
	clients.Wait()
	latencies := slices.Concat(perClient...)
	if len(latencies) == 0 {
		log.Fatal("no proposal succeeded")
	}
	slices.Sort(latencies)
	n := len(latencies)
	fmt.Printf(`{"ops_per_s":%.0f,"p50_us":%d,"p99_us":%d}`+"\n", float64(n)/args.Duration.Seconds(),
		latencies[n/2].Microseconds(), latencies[n*99/100].Microseconds())
}
