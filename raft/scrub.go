package raft

import (
	"context"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/repair"
	"tercet.dev/tercet/raft/repairlog"
)

// openScrubber creates the scrub and repair service, which must exist before the engine is opened.
func (n *Node) openScrubber() {
	n.scrubber = repair.New(repair.Options{Node: scrubHost{n}, Name: n.cfg.Name, Journal: n.dir.Repairs, Logger: n.log, Repair: n.cfg.Repair,
		Yield: n.yieldDisk})
	n.OnAsk(repair.FetchSubject, n.scrubber.ServeFetch)
	n.OnAsk(repair.ExamineSubject, n.scrubber.ServeExamine)
	n.OnAsk(repairlog.LoseSubject, n.scrubber.ServeLose)
	n.OnAsk(repairlog.Subject, n.scrubber.ServeStatus)
	n.metrics.add(n.log, n.scrubber)
}

// payloadPeers returns the engine's source of intact payloads, or nil if repair is disabled.
func (n *Node) payloadPeers() integrity.Peers {
	if !n.cfg.Repair {
		return nil
	}
	return n.scrubber
}

// scrubHost implements repair.Node.
type scrubHost struct{ n *Node }

func (h scrubHost) Members() (names []string) {
	for _, s := range h.n.replica.Configuration().Servers {
		if id := proto.NodeID(s.ID); id != h.n.id {
			names = append(names, datadir.NameOf(id))
		}
	}
	return names
}

func (h scrubHost) Ask(ctx context.Context, member, subject string, question []byte) ([]byte, error) {
	return h.n.AskMember(ctx, member, subject, question)
}

func (h scrubHost) Complete() bool { return len(h.Members())+1 >= h.n.replica.RecordedZones() }

func (h scrubHost) Leads() bool { return h.n.replica.OpenTerm() != 0 }

func (h scrubHost) Propose(ctx context.Context, command []byte) (int, error) {
	r, err := h.apply(ctx, command)
	return int(r.Count), err
}

// apply proposes a command, and waits until the in-sync zones have it and this node has applied it.
func (h scrubHost) apply(ctx context.Context, command []byte) (Reply, error) {
	r, err := h.n.Propose(ctx, Proposal{Command: command, Require: InSyncZones})
	if err == nil && r.Code != errs.OK {
		err = errs.Of(r.Code)
	}
	if err == nil {
		err = h.n.replica.WaitApplied(ctx, r.Index)
	}
	return r, err
}

func (h scrubHost) ScrubLog(pace integrity.Pace) error { return h.n.wal.Scrub(pace) }

// DiscardLog frees all current log segments. It first puts an entry into a new segment, because Raft needs the checkpoint's last entry, and
// then truncates everything before that entry.
func (h scrubHost) DiscardLog(ctx context.Context) error {
	if err := h.n.wal.Rotate(); err != nil {
		return err
	}
	r, err := h.apply(ctx, (&proto.Tick{}).AppendTo(nil))
	if err != nil {
		return err
	}
	if err := h.n.replica.DiscardLogBefore(r.Index); err != nil {
		return err
	}
	return h.n.wal.WaitDurableContext(ctx, h.n.wal.Written())
}

func (h scrubHost) ScrubFiles(repair bool) (damaged []string, err error) {
	h.n.directory.Touch() // members.json is a cache without a checksum, so it is simply written again
	intact, err := h.n.dir.CheckIdentity(repair)
	if !intact {
		damaged = append(damaged, h.n.dir.Join(datadir.IdentityName))
	}
	return damaged, err
}

func (h scrubHost) StoredBytes() int64 {
	return int64(h.n.replica.Engine.DiskUsage(0).Stored) + h.n.wal.Stats().Bytes
}
