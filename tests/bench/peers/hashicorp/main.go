// One process of a hashicorp/raft group with raft-wal and a state machine that counts entries.
// Batch and cache sizes are raised, because the defaults are three times slower under high load.
package main

import (
	"io"
	"os"
	"time"

	"jraft/peers/load"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

type counter struct{ n uint64 }

func (c *counter) Apply(*raft.Log) any                 { c.n++; return nil }
func (c *counter) ApplyBatch(l []*raft.Log) []any      { c.n += uint64(len(l)); return make([]any, len(l)) }
func (c *counter) Snapshot() (raft.FSMSnapshot, error) { return emptySnapshot{}, nil }
func (c *counter) Restore(r io.ReadCloser) error       { return r.Close() }

type emptySnapshot struct{}

func (emptySnapshot) Persist(sink raft.SnapshotSink) error { return sink.Close() }
func (emptySnapshot) Release()                             {}

func main() {
	args := load.Parse()
	store := load.Must(wal.Open(args.Dir))
	logs := load.Must(raft.NewLogCache(8192, store))
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(args.Self)
	config.LogLevel = "error"
	config.MaxAppendEntries = 1024
	config.BatchApplyCh = true
	config.SnapshotInterval = time.Hour
	transport := load.Must(raft.NewTCPTransport(args.Self, nil, 3, 10*time.Second, os.Stderr))
	snapshots := load.Must(raft.NewFileSnapshotStore(args.Dir, 1, os.Stderr))
	var members raft.Configuration
	for _, peer := range args.Peers {
		server := raft.Server{ID: raft.ServerID(peer), Address: raft.ServerAddress(peer)}
		members.Servers = append(members.Servers, server)
	}
	load.Check(raft.BootstrapCluster(config, logs, store, snapshots, transport, members))
	node := load.Must(raft.NewRaft(config, &counter{}, logs, store, snapshots, transport))
	load.Run(args, func() bool { return node.State() == raft.Leader }, func(data []byte) error {
		err := node.Apply(data, 10*time.Second).Error()
		if err != nil {
			time.Sleep(time.Millisecond)
		}
		return err
	})
}
