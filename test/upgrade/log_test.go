package upgrade

import (
	"bytes"
	"fmt"
	"path/filepath"
	"testing"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/wal"
)

// openStore opens the checkpoint in the data directory of a stopped node. The caller closes it.
func openStore(t *testing.T, data string) *engine.Engine {
	t.Helper()
	e, err := engine.Open(engine.Options{Dir: filepath.Join(data, "engine")})
	if err != nil {
		t.Fatal(err)
	}
	return e
}

// stateHash returns the applied index, and the hash as GET /v1/node shows it.
func stateHash(e *engine.Engine) (uint64, string) {
	index, hash := e.StateHash()
	return index, fmt.Sprintf("%016x", hash)
}

// readLog returns the entries after an index in the WAL of a stopped node.
func readLog(t *testing.T, data string, after uint64) (log []hraft.Log) {
	t.Helper()
	err := wal.Dump(nil, filepath.Join(data, "wal"), func(r *wal.Record) error {
		if r.Kind != "entry" || r.Index <= after {
			return nil
		}
		if want := after + uint64(len(log)) + 1; r.Index != want {
			return fmt.Errorf("the WAL has entry %d in place of %d", r.Index, want)
		}
		log = append(log, hraft.Log{Index: r.Index, Term: r.Term, Type: hraft.LogType(r.Type), Data: bytes.Clone(r.Data)})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return log
}

// applyEntry applies a log entry as a node does, and returns the results of its commands.
func applyEntry(e *engine.Engine, entry hraft.Log) ([]proto.Result, error) {
	switch entry.Type {
	case hraft.LogCommand:
		return e.Apply(entry.Index, entry.Term, entry.Data, nil, new(proto.Effects))
	case hraft.LogConfiguration:
		var members []proto.Member
		for _, s := range hraft.DecodeConfiguration(entry.Data).Servers {
			members = append(members, proto.Member{ID: proto.NodeID(s.ID), Voter: s.Suffrage == hraft.Voter})
		}
		return nil, e.ApplyConfiguration(entry.Index, entry.Term, entry.Data, members, nil)
	}
	return nil, e.ApplyEmpty(entry.Index, entry.Term)
}

// commandsIn returns the commands of log entries.
func commandsIn(t *testing.T, log []hraft.Log) (commands []proto.Command) {
	t.Helper()
	for _, entry := range log {
		if entry.Type != hraft.LogCommand {
			continue
		}
		r := proto.NewReader(entry.Data)
		_, err := proto.ParseEntryHead(&r)
		var item proto.EntryItem
		for err == nil && len(r.Rest) > 0 {
			if _, err = proto.NextItem(&r, &item); err == nil {
				var c proto.Command
				c, err = proto.DecodeCommand(item.Command)
				commands = append(commands, c)
			}
		}
		if err != nil {
			t.Fatalf("entry %d: %v", entry.Index, err)
		}
	}
	return commands
}
