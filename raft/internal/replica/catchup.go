package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/pin"
	"tercet.dev/tercet/wal"
)

// SupplySubject is the subject of requests for the payloads of the snapshot that is being sent. The
// request is the snapshot's index as a varint, followed by the engine's request. In version 3 a
// byte between them says whether it asks for rows.
const SupplySubject = "snapshot-payloads"

// DeltaBytesMin is the size of the tables from which a receiver gets only the rows that differ.
const DeltaBytesMin = 16 << 20

const (
	// statusWait is how long the leader waits for the first status of a snapshot's receiver.
	statusWait = time.Second
	// keepAliveEvery is well below the shortest time for which a sender waits.
	keepAliveEvery = LowDiskTimeout / 5
	// supplyTimeout limits one request for payloads.
	supplyTimeout = 30 * time.Second
	// shortageRetry is how long the leader holds a snapshot back from a follower that has no room for
	// it, unless that changes. It tries again because the snapshot may have shrunk.
	shortageRetry = 30 * time.Second
	shortagePoll  = 250 * time.Millisecond
)

// Origin says where a received snapshot gets its payloads.
type Origin struct {
	// Supply calls Replica.SupplyPayloads on the snapshot's sender.
	Supply func(request []byte) ([]byte, error)
	// Donors, Placeholders and Intact are those of integrity.Sources.
	Donors               []string
	Placeholders, Intact bool
	// Redundant, if set, is integrity.Sources.Redundant for a snapshot.
	Redundant func(m proto.Meta, keepAlive func() error) error
}

// unexported is what Raft passes from snapshots.Open to raftTransport.InstallSnapshot.
type unexported struct {
	io.ReadCloser
	meta *hraft.SnapshotMeta
}

// InstallSnapshot implements hraft.Transport. It exports each snapshot in the format of its receiver.
func (t raftTransport) InstallSnapshot(id hraft.ServerID, addr hraft.ServerAddress, args *hraft.InstallSnapshotRequest,
	resp *hraft.InstallSnapshotResponse, data io.Reader) error {
	status, err := t.r.awaitRoom(proto.NodeID(id))
	if err != nil {
		return err
	}
	version := byte(snapshotRows)
	if status.SnapshotDelta {
		version = snapshotDelta
	}
	meta, stream, err := t.r.snaps.open(version, datadir.NameOf(proto.NodeID(id)))
	if err != nil {
		return err
	}
	defer func() { _ = stream.Close() }() // the next export or start deletes what is left
	if meta.Term > args.Term {
		return hraft.ErrLeadershipLost
	}
	// The checkpoint may be newer than the one that Raft opened. Raft resumes from meta.Index.
	*data.(unexported).meta = *meta
	args.LastLogIndex, args.LastLogTerm, args.Size = meta.Index, meta.Term, meta.Size
	args.Configuration, args.ConfigurationIndex = hraft.EncodeConfiguration(meta.Configuration), meta.ConfigurationIndex
	return t.Transport.InstallSnapshot(id, addr, args, resp, stream)
}

// awaitRoom returns a follower's status once that shows no lack of room, or after shortageRetry. It
// waits for a connection first, so that nothing is exported for a node that is down.
func (r *Replica) awaitRoom(id proto.NodeID) (directory.Status, error) {
	for start := time.Now(); ; {
		status, _ := r.cfg.Directory.Get(id)
		waited := time.Since(start)
		switch {
		case r.Raft.State() != hraft.Leader || r.cfg.Mesh.Peers()[peer.ID(id)] == "":
			return status, hraft.ErrLeadershipLost
		case !r.cfg.Mesh.Connected(peer.ID(id)):
			start = time.Now()
		case status.SnapshotShort == 0 && (status.LevelKnown() || waited >= statusWait) || waited >= shortageRetry:
			return status, nil
		}
		if err := r.tasks.Sleep(context.Background(), shortagePoll); err != nil {
			return status, err
		}
	}
}

// SupplyPayloads answers a request with the subject SupplySubject.
func (r *Replica) SupplyPayloads(request []byte) ([]byte, error) { return r.snaps.supply(request) }

func (s *snapshots) supply(request []byte) (response []byte, err error) {
	r, e := codec.Reader{Rest: request}, s.supplying.Load()
	if index := r.Uvarint(); e == nil || e.index != index {
		return nil, errors.New("the snapshot is no longer being sent")
	}
	serve := s.store.SupplyPayloads
	if e.version == snapshotDelta && r.Bool() {
		serve = s.store.SupplyRows
	}
	err = e.use(func() error {
		response, err = serve(r.Rest)
		return err
	})
	return response, err
}

// Pins returns the transfers for which this replica keeps files.
func (r *Replica) Pins() *pin.Set { return &r.snaps.pins }

// reach makes a member reachable that may have joined while this node was away.
func (r *Replica) reach(id hraft.ServerID, addr hraft.ServerAddress) {
	if peers := r.cfg.Mesh.Peers(); peers != nil && id != "" && peers[peer.ID(id)] == "" {
		peers[peer.ID(id)] = string(addr)
		r.cfg.Mesh.SetPeers(peers)
	}
}

// leaderOrigin returns the Origin of the snapshot that the leader has begun to send.
func (r *Replica) leaderOrigin() Origin {
	if !r.started.Load() {
		return Origin{}
	}
	addr, id := r.Raft.LeaderWithID()
	r.reach(id, addr)
	supply := func(request []byte) ([]byte, error) {
		ctx, cancel := context.WithTimeout(context.Background(), supplyTimeout)
		defer cancel()
		go func() {
			// Raft's main goroutine is in the install, and may be needed for an election.
			for r.tasks.Sleep(ctx, heartbeatTimeout) == nil && r.cfg.Mesh.Connected(peer.ID(id)) {
			}
			cancel()
		}()
		return r.cfg.Ask(ctx, proto.NodeID(id), SupplySubject, request)
	}
	o := Origin{Supply: supply, Donors: r.cfg.Donors(), Intact: r.cfg.Intact()}
	if r.cfg.Store.Peers != nil { // only a node that repairs can start without some of its payloads
		o.Placeholders, o.Redundant = true, r.awaitRedundancy
	}
	return o
}

// commit completes, verifies and activates a snapshot whose stream has arrived.
func (k *sink) commit() (integrity.Transfer, error) {
	if k.origin.Supply == nil {
		return integrity.Transfer{}, errors.New("the node is starting")
	}
	ask := func(flag ...byte) func([]byte) ([]byte, error) {
		return func(request []byte) ([]byte, error) {
			return k.origin.Supply(slices.Concat(binary.AppendUvarint(nil, k.got.Index), flag, request))
		}
	}
	sources := integrity.Sources{Ask: ask(), Donors: k.origin.Donors, Room: k.s.room, Placeholders: k.origin.Placeholders,
		KeepAlive: keepAliveEvery, Intact: k.origin.Intact, Progress: k.report}
	if k.origin.Redundant != nil {
		sources.Redundant = func(keepAlive func() error) error { return k.origin.Redundant(k.got, keepAlive) }
	}
	if k.version == snapshotDelta {
		sources.Ask, sources.AskRows = ask(0), ask(1)
	}
	return k.s.store.CommitRows(k.in, k.got, sources)
}

// shortage records that the snapshot at index was refused, and how much room it needs.
type shortage struct {
	index uint64
	need  int64
}

// noteFailure records what the result of a snapshot, which may be nil, means for the next one.
func (k *sink) noteFailure(err error) {
	e, short := errors.AsType[*integrity.RoomError](err)
	if short {
		k.s.releaseSpares(true)
		k.s.shortage.Store(&shortage{index: k.got.Index, need: k.room + e.Short})
	}
	k.s.deltaFailed.Store(k.version == snapshotDelta && err != nil && !short)
}

// WantsDelta reports whether this node has tables that a snapshot should update instead of replace.
func (r *Replica) WantsDelta() bool {
	applied, _ := r.Engine.Applied()
	return !r.snaps.deltaFailed.Load() && (applied > 0 || len(r.cfg.Donors()) > 0)
}

// SnapshotShort returns how many more free bytes this node needs to catch up, or 0. Once it has
// caught up, this gives the log its spare segments back.
func (r *Replica) SnapshotShort() int64 {
	s := r.snaps.shortage.Load()
	if applied, _ := r.Engine.Applied(); s == nil || applied >= s.index {
		if s != nil && r.snaps.shortage.CompareAndSwap(s, nil) {
			r.snaps.releaseSpares(false)
		}
		return 0
	}
	return max(s.need-r.snaps.room(), 0)
}

// roomOf returns a function that reports how many bytes a snapshot may add to the store's volume.
// Like consumers, it may use most of the disk reserve: the old state and log are freed afterwards.
func roomOf(o engine.Options, w *wal.WAL) func() int64 {
	return func() int64 {
		usage, err := o.FS.GetDiskUsage(o.Dir)
		if err != nil {
			return math.MaxInt64 // a full disk then fails the install's writes
		}
		space, _ := w.Space()
		return int64(usage.AvailBytes) - directory.StoreRoom(space.Reserve)
	}
}
