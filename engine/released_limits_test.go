package engine

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"encoding/gob"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
)

// The files in testdata/limits hold logs that drive groups to their limits, with what a release's engine made of each
// entry. The limits are lowered, so that the logs are short. TestWriteLimitLogs draws the logs, and this file, run in
// the release's source with -record-limits, adds the digests. testdata/limits/record does both.

var recordLimits = flag.String("record-limits", "", "add the digests to this file; only in the source of its release")

// A limitLog is the log of one engine from its start.
type limitLog struct {
	Name string
	// The lowered limits.
	GroupLeases, Allowance, ShardLeases, Consumers, Scanned, LookAhead int
	SharedUndelivered                                                  uint64

	Entries [][]byte
	// Digests has a checksum of each entry's results and the state hash after it.
	Digests []uint32
}

// TestReleasedLimitsReplay applies each log twice: with all chunks in memory, and with eviction and restarts.
func TestReleasedLimitsReplay(t *testing.T) {
	if *recordLimits != "" {
		logs := readLimitLogs(t, *recordLimits)
		for i := range logs {
			log := &logs[i]
			log.Digests = nil
			log.replay(t, false, func(_ int, digest uint32, _ []proto.Result) { log.Digests = append(log.Digests, digest) })
		}
		writeLimitLogs(t, *recordLimits, logs)
		return
	}
	files, _ := filepath.Glob("testdata/limits/*.gob.gz")
	if len(files) == 0 {
		t.Fatal("no logs")
	}
	for _, file := range files {
		for _, log := range readLimitLogs(t, file) {
			t.Run(strings.TrimSuffix(filepath.Base(file), ".gob.gz")+"/"+log.Name, func(t *testing.T) {
				t.Parallel()
				for _, evict := range []bool{false, true} {
					log.replay(t, evict, func(i int, digest uint32, results []proto.Result) {
						if digest != log.Digests[i] {
							t.Fatalf("entry %d differs from the release (eviction: %t):\n%s",
								i+1, evict, describeEntry(log.Entries[i], results))
						}
					})
				}
			})
		}
	}
}

// open starts an engine with the log's limits, on the store of an earlier one if o has its file system.
func (log *limitLog) open(t *testing.T, o Options) *testLog {
	o.pageShift, o.scanLimit, o.lookAhead, o.segmentMessages = 3, log.Scanned, log.LookAhead, 64
	o.MemTableBytes, o.CacheBytes = 256<<10, 1<<20
	l := openTest(t, o)
	gs := l.e.shard.Groups
	gs.UnackedMax, gs.ValkeyMax, gs.ConsumersMax = log.GroupLeases, 2*log.GroupLeases, log.Consumers
	gs.Limit.Allowance, gs.Limit.Limit = log.Allowance, log.ShardLeases
	gs.SharedUndeliveredMax = log.SharedUndelivered
	gs.Recount()
	return l
}

func (log *limitLog) replay(t *testing.T, evict bool, check func(i int, digest uint32, results []proto.Result)) {
	var o Options
	if evict {
		o.residentSlots = -1
	}
	l := log.open(t, o)
	defer func() { l.close() }()
	for i, entry := range log.Entries {
		results, err := l.e.Apply(uint64(i+1), 1, entry, nil, &l.fx)
		if err != nil {
			t.Fatalf("entry %d: %v", i+1, err)
		}
		_, hash := l.e.StateHash()
		if i%50 == 49 {
			hash = l.fullHash()
		}
		b := binary.LittleEndian.AppendUint64(nil, hash)
		for j := range results {
			b = proto.AppendResult(b, &results[j])
		}
		check(i, crc32.ChecksumIEEE(b), results)

		if evict && i%20 == 19 {
			l.checkpoint()
		}
		if evict && i%100 == 99 {
			l.close()
			l = log.open(t, l.o)
		}
	}
}

// describeEntry lists the commands of an entry with their results.
func describeEntry(entry []byte, results []proto.Result) (text string) {
	r := proto.NewReader(entry)
	_, _ = proto.ParseEntryHead(&r) // the engine has parsed all of this
	for _, result := range results {
		var item proto.EntryItem
		_, _ = proto.NextItem(&r, &item)
		c, _ := proto.DecodeCommand(item.Command)
		text += fmt.Sprintf("%T %.300s: %v %v\n", c, fmt.Sprintf("%+v", c), result.Code, result.Codes)
	}
	return text
}

func readLimitLogs(t *testing.T, file string) (logs []limitLog) {
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err == nil {
		err = gob.NewDecoder(r).Decode(&logs)
	}
	if err != nil {
		t.Fatal(err)
	}
	return logs
}

func writeLimitLogs(t *testing.T, file string, logs []limitLog) {
	var b bytes.Buffer
	w, _ := gzip.NewWriterLevel(&b, gzip.BestCompression)
	if err := errors.Join(gob.NewEncoder(w).Encode(logs), w.Close(), os.WriteFile(file, b.Bytes(), 0o644)); err != nil {
		t.Fatal(err)
	}
}
