package rebuild

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/raft/internal/replica"
)

// Subject names the requests with which a node pulls a snapshot. Raft's own transfer cannot serve a rebuild: it needs a leader, and
// deletes the receiver's log.
const Subject = "rebuild-snapshot"

const (
	// chunkBytes is the size of a response to a read.
	chunkBytes = 1 << 20
	// idleMax is how long an export stays open without a request. The replica releases its files earlier,
	// after a timeout that grows if the receiver turns out to be only slow.
	idleMax = 10 * time.Minute
	// applyTimeout limits a leader's wait for its own committed entries.
	applyTimeout = 30 * time.Second
)

// request opens an export, or reads or closes an open one.
type request struct {
	// Export identifies the open export, and is zero to open one.
	Export uint64 `json:"export,omitempty"`
	Close  bool   `json:"close,omitempty"`
	// Rows asks a release up to 0.11.0 for an export without packs, which later ones always send.
	Rows bool `json:"rows,omitempty"`
	// Payloads is a request for payloads of such an export, in place of a read.
	Payloads []byte `json:"payloads,omitempty"`
	// LogFirst and Term are the first index of the requesting node's log, 0 if it is empty, and its current term.
	LogFirst uint64 `json:"logFirst,omitempty"`
	Term     uint64 `json:"term,omitempty"`
}

// offer is the response that opens an export.
type offer struct {
	Export uint64             `json:"export"`
	Meta   hraft.SnapshotMeta `json:"meta"`
	// Term is the source's current term. Every entry of the snapshot was committed in that term or an earlier one.
	Term uint64 `json:"term"`
	// LiveBytes estimates the source's live data.
	LiveBytes int64 `json:"liveBytes,omitempty"`
	// Delta says that the source would send a rejoining node only the rows in which it differs.
	Delta bool `json:"delta,omitempty"`
}

// Source serves a running replica's snapshot to nodes that rebuild their store. It is safe for concurrent use.
type Source struct {
	Replica *replica.Replica

	mu     sync.Mutex
	export uint64
	stream io.ReadCloser // nil while no export is open
	idle   *time.Timer
}

// Serve handles a request with the subject Subject.
func (s *Source) Serve(body []byte) ([]byte, error) {
	var q request
	if err := json.Unmarshal(body, &q); err != nil {
		return nil, err
	}
	if q.Export == 0 {
		return s.open(q)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if q.Export != s.export || s.stream == nil {
		return nil, errors.New("the snapshot has expired")
	}
	if q.Close {
		return nil, s.closeLocked()
	}
	s.idle.Reset(idleMax)
	if q.Payloads != nil {
		return s.Replica.SupplyPayloads(q.Payloads)
	}
	chunk := make([]byte, chunkBytes)
	n, err := io.ReadFull(s.stream, chunk)
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, err
	}
	return chunk[:n], nil
}

// open exports a checkpoint that, together with the requesting node's log, holds every entry that the node has acknowledged.
func (s *Source) open(q request) ([]byte, error) {
	r := s.Replica
	leads := r.OpenTerm()
	switch applied, _ := r.Engine.Applied(); {
	case q.LogFirst == 0 && leads < max(q.Term, 1):
		return nil, errors.New("only the leader can rebuild a node whose log is empty")
	case applied+1 < q.LogFirst:
		return nil, fmt.Errorf("its state ends at entry %d, and entry %d is needed", applied, q.LogFirst-1)
	}
	if q.LogFirst == 0 {
		// The lost snapshot may have come from a follower that had applied more than this leader.
		ctx, cancel := context.WithTimeout(context.Background(), applyTimeout)
		defer cancel()
		if err := r.WaitApplied(ctx, r.Raft.CommitIndex()); err != nil {
			return nil, err
		}
	}
	meta, stream, err := r.ExportSnapshot() // waits until the previous export is closed
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.closeLocked()                                      // an export that has stalled; its files are gone
	export := max(s.export+1, uint64(time.Now().UnixNano())) // not reused after a restart
	s.export, s.stream = export, stream
	s.idle = time.AfterFunc(idleMax, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.export == export {
			_ = s.closeLocked() // the next export or start deletes what is left
		}
	})
	return json.Marshal(offer{Export: export, Meta: *meta, Term: r.Raft.CurrentTerm(),
		LiveBytes: int64(r.Engine.DiskUsage(0).Live), Delta: meta.Size >= replica.DeltaBytesMin})
}

// Close closes the open export, if there is one.
func (s *Source) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closeLocked()
}

func (s *Source) closeLocked() error {
	stream := s.stream
	if stream == nil {
		return nil
	}
	s.stream = nil
	s.idle.Stop()
	return stream.Close()
}

// download is the requesting side of an export.
type download struct {
	offer
	call func(request) ([]byte, error)
}

// origin returns the sources of the export's payloads: the stores in donors, then its sender.
func (d *download) origin(donors []string) replica.Origin {
	return replica.Origin{Donors: donors, Placeholders: true, Supply: func(q []byte) ([]byte, error) {
		return d.call(request{Export: d.Export, Payloads: q})
	}}
}

// WriteTo implements io.WriterTo.
func (d *download) WriteTo(w io.Writer) (n int64, err error) {
	for n < d.Meta.Size {
		chunk, err := d.call(request{Export: d.Export})
		if err != nil {
			return n, err
		}
		if len(chunk) == 0 {
			return n, io.ErrUnexpectedEOF
		}
		k, err := w.Write(chunk)
		n += int64(k)
		if err != nil {
			return n, err
		}
	}
	return n, nil
}
