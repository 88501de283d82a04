package restart

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/systemd"
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/wal"
)

func TestOldLevelIsNotRestarted(t *testing.T) {
	const low = feature.Oldest - 1
	entry := func(level uint32, c proto.Command) []byte {
		var b proto.EntryBuilder
		b.Reset(level, proto.Stamp{Cluster: 1, Wall: 1}, 0)
		b.Add(0, 0, 0, c.AppendTo(nil))
		return b.Bytes()
	}
	tick := func(level uint32) []byte { return entry(level, &proto.Tick{}) }
	for name, c := range map[string]struct {
		log            [][]byte
		force, refused bool
	}{
		"below the oldest": {log: [][]byte{tick(low)}, refused: true},
		"forced":           {log: [][]byte{tick(low)}, force: true},
		"just finalized":   {log: [][]byte{tick(low), entry(low, &proto.Level{Level: feature.Oldest})}},
		"finalized":        {log: [][]byte{tick(low), tick(feature.Oldest)}},
	} {
		t.Run(name, func(t *testing.T) {
			s := &service{statuses: []systemd.Status{old, started}}
			n := newNode(t, s, member(t, "n1.a", "a", "ok"))
			// The log stays open and locked, like that of a running node.
			log, err := wal.Open(wal.Options{Dir: filepath.Join(n.Data, "wal"), SegmentSize: 1 << 20})
			if err != nil {
				t.Fatal(err)
			}
			defer log.Close()
			for i, data := range c.log {
				end, err := log.Shard(0).Append([]wal.Entry{{Index: uint64(i + 1), Term: 1, Data: data}})
				if err == nil {
					err = log.WaitDurable(end, nil)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			_, err = n.Restart(t.Context(), Options{Force: c.force, Wait: time.Minute})
			switch {
			case !c.refused && (err != nil || !s.restarted):
				t.Errorf("restarted: %t; %v", s.restarted, err)
			case c.refused && (s.restarted || cli.ExitCode(err) != cli.ExitPrecondition ||
				!strings.Contains(err.Error(), "stop all nodes")):
				t.Errorf("restarted: %t; %v", s.restarted, err)
			}
		})
	}
}
