package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"sync"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/raft/internal/peer"
)

// snapshotPart is the size of one snapshot frame. snapshotRoom is the number of queued bytes at which the sender blocks. snapshotBuffers is
// the number of frame buffers used in rotation, enough that each has been sent before it is reused.
const (
	snapshotPart    = 256 << 10
	snapshotRoom    = 2 * snapshotPart
	snapshotBuffers = 6
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)

	errSuperseded = errors.New("transport: a leader of a newer term has taken over")
	errSnapshot   = errors.New("transport: snapshot arrived damaged")
)

// InstallSnapshot implements hraft.Transport. It sends the snapshot on a dedicated connection, in 256 KiB frames with a checksum for
// each and one for the whole. It waits until the follower is reachable, but leaves retrying a failed transfer to Raft.
func (t *Transport) InstallSnapshot(id hraft.ServerID, _ hraft.ServerAddress, args *hraft.InstallSnapshotRequest, resp *hraft.InstallSnapshotResponse, data io.Reader) error {
	n, err := t.enter(args.Term)
	if err != nil {
		return err
	}
	defer t.leave(n)
	if len(args.Configuration) > configurationMax {
		return fmt.Errorf("the snapshot's configuration has %d bytes, and the limit is %d", len(args.Configuration), configurationMax)
	}
	t.marks.Lead(args.Term)
	gate := t.o.Log.Position(args.LastLogIndex)
	link, err := t.o.Mesh.Link(peer.ID(id), peer.Control)
	if err != nil {
		return err
	}
	if _, err := link.Conn(n.ctx); err != nil {
		return err
	}
	conn, err := t.o.Mesh.Dial(n.ctx, peer.ID(id), peer.Snapshot)
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(n.ctx, conn.Close)
	defer stop()

	type answer struct {
		reply []byte
		err   error
	}
	got := make(chan answer, 1)
	number := conn.Begin(kindSnapshotBegin, t.o.Shard, [][]byte{encodeSnapshotBegin(args)},
		func(reply []byte, err error) { got <- answer{reply, err} })
	sent := func() error {
		var buffers [snapshotBuffers][]byte
		size, crc := uint64(0), uint32(0)
		for i := 0; len(got) == 0; i++ {
			b := &buffers[i%snapshotBuffers]
			if *b == nil {
				*b = make([]byte, snapshotPart)
			}
			k, err := io.ReadFull(data, *b)
			if k > 0 {
				size += uint64(k)
				crc = crc32.Update(crc, castagnoli, (*b)[:k])
				if err := conn.Stream(kindSnapshotPart, t.o.Shard, number, [][]byte{(*b)[:k]}, snapshotRoom); err != nil {
					return err
				}
			}
			if err == io.EOF || err == io.ErrUnexpectedEOF {
				return conn.Stream(kindSnapshotEnd, t.o.Shard, number, [][]byte{encodeSnapshotEnd(size, crc)}, snapshotRoom)
			}
			if err != nil {
				return fmt.Errorf("read snapshot: %w", err)
			}
		}
		return nil // the follower has already responded, so it does not need the rest of the snapshot
	}()
	var a answer
	if sent != nil {
		// The follower may have responded before it closed the connection. Prefer its response to the write error.
		conn.Close()
		a = <-got
		if a.err != nil {
			return cmp.Or(context.Cause(n.ctx), errors.Join(sent, a.err))
		}
	} else {
		a = <-got // cannot hang: the connection is closed when the term ends
		if a.err != nil {
			return cmp.Or(context.Cause(n.ctx), a.err)
		}
	}
	term, success, err := decodeVerdict(a.reply)
	if err != nil {
		return err
	}
	if success && term == args.Term {
		t.note(id, args.Term, args.LastLogIndex, n.began, &hraft.AppendEntriesResponse{Term: term, Success: true})
	}
	if success {
		if err := t.leaderGate(gate, n.ctx.Done(), func() error { return context.Cause(n.ctx) }); err != nil {
			return err
		}
	}
	*resp = hraft.InstallSnapshotResponse{ID: []byte(id), Term: term, Success: success}
	return nil
}

// install pipes a snapshot from its connection to Raft's reader. It buffers at most one part, so that a slow disk applies backpressure
// to the sender.
type install struct {
	session *peer.Session
	number  uint64
	term    uint64

	mu struct {
		sync.Mutex
		cond *sync.Cond
		part []byte
		size uint64
		crc  uint32
		err  error // io.EOF once the whole snapshot has arrived intact
	}
}

// Read implements io.Reader for Raft. It returns io.EOF only after the size and overall checksum have been verified.
func (s *install) Read(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.mu.part) == 0 && s.mu.err == nil {
		s.mu.cond.Wait()
	}
	if len(s.mu.part) == 0 {
		return 0, s.mu.err
	}
	n := copy(p, s.mu.part)
	s.mu.part = s.mu.part[n:]
	if len(s.mu.part) == 0 {
		s.mu.cond.Broadcast()
	}
	return n, nil
}

// put adds a part of the snapshot, waiting until the previous one has been read. It returns false if the stream has ended.
func (s *install) put(part []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.size += uint64(len(part))
	s.mu.crc = crc32.Update(s.mu.crc, castagnoli, part)
	for len(s.mu.part) > 0 && s.mu.err == nil {
		s.mu.cond.Wait()
	}
	if s.mu.err != nil {
		return false
	}
	s.mu.part = part
	s.mu.cond.Broadcast()
	return true
}

// finish ends the stream: with io.EOF if the size and checksum match, and otherwise with errSnapshot.
func (s *install) finish(size uint64, crc uint32) {
	s.mu.Lock()
	whole := size == s.mu.size && crc == s.mu.crc
	s.mu.Unlock()
	if whole {
		s.fail(io.EOF)
	} else {
		s.fail(errSnapshot)
	}
}

// fail ends the stream with err. A buffered part can still be read if err is io.EOF, and is dropped otherwise.
func (s *install) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.err != nil {
		return
	}
	s.mu.err = err
	if !errors.Is(err, io.EOF) {
		s.mu.part = nil
	}
	s.mu.cond.Broadcast()
}

// supersede aborts the incoming snapshot if it is from an older term. Raft's main goroutine is reading it, and would not see the new
// leader's request until the old leader's connection timed out.
func (t *Transport) supersede(term uint64) {
	t.mu.Lock()
	s := t.mu.install
	t.mu.Unlock()
	if s != nil && s.term < term {
		s.fail(errSuperseded)
	}
}

// takeSnapshot takes one frame of a snapshot. It runs on the snapshot's own connection and may block.
func (t *Transport) takeSnapshot(r *peer.Request) error {
	if r.Kind == kindSnapshotBegin {
		return t.beginInstall(r)
	}
	t.mu.Lock()
	s := t.mu.install
	t.mu.Unlock()
	if s == nil || s.session != r.Session || s.number != r.Number {
		// Drop the frame: the snapshot install has ended. The sender learns that from the response or from the closed connection.
		return nil
	}
	switch r.Kind {
	case kindSnapshotPart:
		if len(r.Body) > 0 {
			s.put(r.Body)
		}
		return nil
	case kindSnapshotEnd:
		size, crc, err := decodeSnapshotEnd(r.Body)
		if err != nil {
			return err
		}
		s.finish(size, crc)
		return nil
	default:
		return fmt.Errorf("kind %d on a snapshot connection", r.Kind)
	}
}

// beginInstall passes a snapshot to Raft, and responds once it is installed and durable (decision 3c).
func (t *Transport) beginInstall(r *peer.Request) error {
	req, err := decodeSnapshotBegin(r.Session.Remote().ID, r.Body)
	if err != nil {
		return err
	}
	s := &install{session: r.Session, number: r.Number, term: req.Term}
	s.mu.cond = sync.NewCond(&s.mu)
	t.mu.Lock()
	old := t.mu.install
	if old != nil && old.term > req.Term {
		t.mu.Unlock()
		r.Fail(peer.CodeBusy, "a snapshot of a newer term is being installed")
		return nil
	}
	t.mu.install, t.mu.overtaken = s, true
	t.mu.Unlock()
	if old != nil {
		old.fail(errSuperseded)
	}
	end := func() {
		t.mu.Lock()
		if t.mu.install == s {
			t.mu.install = nil
		}
		t.mu.Unlock()
	}
	stop := context.AfterFunc(r.Session.Context(), func() { s.fail(io.ErrUnexpectedEOF) })
	answer := make(chan hraft.RPCResponse, 1)
	if !t.handOver(hraft.RPC{Command: req, Reader: s, RespChan: answer}) {
		stop()
		end()
		r.Fail(peer.CodeBusy, "raft has too many requests")
		return nil
	}
	return t.spawn(func() {
		defer stop()
		defer end()
		var a hraft.RPCResponse
		select {
		case a = <-answer:
		case <-t.ctx.Done():
			s.fail(hraft.ErrTransportShutdown)
			return
		}
		s.fail(errSuperseded) // Raft has stopped reading the snapshot, so unblock the connection's goroutine if it is waiting to add a part
		if resp, ok := responseOf[hraft.InstallSnapshotResponse](r, a); ok {
			if resp.Success && !t.faults.openInstallGate {
				// Before confirming the snapshot, wait until everything in the WAL is synced, because the deletion of the old log must be
				// durable too.
				ctx, cancel := context.WithCancel(r.Session.Context())
				defer cancel()
				defer context.AfterFunc(t.ctx, cancel)()
				if err := t.followerGate(ctx, t.o.WAL.Written()); err != nil {
					r.Session.Close(err)
					return
				}
			}
			r.Reply(encodeVerdict(resp.Term, resp.Success))
		}
	})
}
