package replica

import (
	"errors"
	"io"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/wal"
)

// ExportSnapshot checkpoints the applied state and streams it in the snapshot format. The caller closes the stream.
// It has no packs, and SupplyPayloads serves it until then.
func (r *Replica) ExportSnapshot() (*hraft.SnapshotMeta, io.ReadCloser, error) {
	if _, err := r.Engine.Checkpoint(); err != nil {
		r.cfg.Fatal(err)
		return nil, nil, err
	}
	return r.snaps.open(snapshotRows, "a repair")
}

// CreateStore creates a store in the empty directory o.Dir from a stream of ExportSnapshot. The store is verified and durable when
// CreateStore returns nil. w reports the disk reserve.
func CreateStore(o engine.Options, w *wal.WAL, m *hraft.SnapshotMeta, stream io.WriterTo, from Origin) (err error) {
	eng, err := engine.Open(o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	snaps := newSnapshots(eng, roomOf(o, w), o.Logger)
	snaps.releaseSpares = w.ReleaseSpares
	snaps.origin = func() Origin { return from }
	sink, err := snaps.Create(m.Version, m.Index, m.Term, m.Configuration, m.ConfigurationIndex, nil)
	if err != nil {
		return err
	}
	if _, err := stream.WriteTo(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}
