package main

import (
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"jraft/peers/load"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
)

// The messages of src/bin/jraft-bench/app/protocol.rs.
type request struct {
	Request, Call string
	Callers, Rate int
	WarmupMs      time.Duration `json:"warmup_ms"`
	MeasureMs     time.Duration `json:"measure_ms"`
}

type loadResult struct {
	Acknowledged int64      `json:"acknowledged"`
	Rejected     int64      `json:"rejected"`
	Unknown      int64      `json:"unknown"`
	OpsPerS      float64    `json:"ops_per_s"`
	Latencies    [][2]int64 `json:"latencies"`
}

// serve is the counterpart of `jraft-bench worker`. host is nil in the process of the remote
// client, which dragonboat does not have. That and other unsupported loads get the response null.
func serve(host *dragonboat.NodeHost, isLeader func(shard uint64) bool) {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var r request
		if err := in.Decode(&r); err == io.EOF {
			return
		} else {
			load.Check(err)
		}
		var response any
		switch {
		case host == nil || r.Rate > 0:
		case r.Request == "is_leader":
			response = isLeader(firstShard)
		case r.Request == "leaders":
			count := 0
			for index := range *shards {
				if isLeader(firstShard + index) {
					count++
				}
			}
			response = count
		case r.Request == "counter":
			response = sumOfCounters(host)
		case r.Call == "propose":
			sessions, command := make([]*client.Session, *shards), []byte{1}
			for index := range *shards {
				sessions[index] = host.GetNoOPSession(firstShard + index)
			}
			response = closedLoop(r, func() error { return propose(host, sessions[rand.N(*shards)], command) })
		case r.Call == "read":
			response = closedLoop(r, func() error { _, err := read(host, firstShard+rand.N(*shards)); return err })
		}
		load.Check(out.Encode(response))
	}
}

func sumOfCounters(host *dragonboat.NodeHost) uint64 {
	const concurrency = 256
	var (
		sum     atomic.Uint64
		readers sync.WaitGroup
	)
	for reader := range uint64(concurrency) {
		readers.Go(func() {
			for shard := firstShard + reader; shard <= *shards; shard += concurrency {
				count, err := read(host, shard)
				// Reads are dropped until the member knows the leader.
				for retries := 0; err != nil && retries < 500; retries++ {
					time.Sleep(10 * time.Millisecond)
					count, err = read(host, shard)
				}
				sum.Add(load.Must(count, err).(uint64))
			}
		})
	}
	readers.Wait()
	return sum.Load()
}

func read(host *dragonboat.NodeHost, shard uint64) (any, error) {
	state, err := host.ReadIndex(shard, *timeout)
	if err != nil {
		return nil, err
	}
	defer state.Release()
	if result := <-state.ResultC(); !result.Completed() {
		return nil, errors.New("read did not complete")
	}
	return host.ReadLocalNode(state, nil)
}

// closedLoop counts and samples calls in the same way as `jraft-bench worker`.
func closedLoop(r request, call func() error) loadResult {
	var (
		isMeasuring, isStopped atomic.Bool
		callers                sync.WaitGroup
		mutex                  sync.Mutex // protects the variables below
		result                 = loadResult{Latencies: [][2]int64{}}
		latencies              = map[int64]int64{}
	)
	sampleInterval := (r.Callers + 31) / 32
	for caller := range r.Callers {
		callers.Go(func() {
			var acknowledged, measured, rejected, unknown int64
			for number := caller; !isStopped.Load(); number++ {
				var started time.Time
				isSample := number%sampleInterval == 0 && isMeasuring.Load()
				if isSample {
					started = time.Now()
				}
				if err := call(); err != nil {
					if err == errUnknown {
						unknown++
					} else {
						rejected++
					}
					time.Sleep(time.Millisecond)
					continue
				}
				acknowledged++
				if isMeasuring.Load() {
					measured++
				}
				if isSample {
					micros := time.Since(started).Microseconds()
					mutex.Lock()
					latencies[micros]++
					mutex.Unlock()
				}
			}
			mutex.Lock()
			defer mutex.Unlock()
			result.Acknowledged += acknowledged
			result.Rejected += rejected
			result.Unknown += unknown
			result.OpsPerS += float64(measured)
		})
	}
	time.Sleep(r.WarmupMs * time.Millisecond)
	started := time.Now()
	isMeasuring.Store(true)
	time.Sleep(r.MeasureMs * time.Millisecond)
	isMeasuring.Store(false)
	elapsed := time.Since(started)
	isStopped.Store(true)
	callers.Wait()
	result.OpsPerS /= elapsed.Seconds()
	for micros, count := range latencies {
		result.Latencies = append(result.Latencies, [2]int64{micros, count})
	}
	return result
}
