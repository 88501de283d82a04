package replica

import (
	"bytes"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/raft/internal/transport"
)

// Raft limits an append request by its number of entries, which must be low because an entry can be large. A follower
// that is behind would then get a few small entries for each sync, fewer than the leader appends if its disk is slow.
// So a full request is extended up to these limits. Raft takes a follower's next index from the request as it was sent.
const (
	appendEntriesMax = 1024
	appendBytesMax   = 4 << 20
	// A smaller entry is copied. If it was read from disk, it would keep the padding around it in memory.
	appendCopyBelow = 4 << 10
)

// raftTransport is Raft's transport.
type raftTransport struct {
	*transport.Transport
	r *Replica
}

// AppendEntries implements hraft.Transport.
func (t raftTransport) AppendEntries(id hraft.ServerID, addr hraft.ServerAddress, args *hraft.AppendEntriesRequest,
	resp *hraft.AppendEntriesResponse) error {
	t.extend(args)
	return t.Transport.AppendEntries(id, addr, args, resp)
}

// AppendEntriesPipeline implements hraft.Transport.
func (t raftTransport) AppendEntriesPipeline(id hraft.ServerID, addr hraft.ServerAddress) (hraft.AppendPipeline, error) {
	p, err := t.Transport.AppendEntriesPipeline(id, addr)
	return extendingPipeline{p, t}, err
}

type extendingPipeline struct {
	hraft.AppendPipeline
	t raftTransport
}

// AppendEntries implements hraft.AppendPipeline.
func (p extendingPipeline) AppendEntries(args *hraft.AppendEntriesRequest,
	resp *hraft.AppendEntriesResponse) (hraft.AppendFuture, error) {
	p.t.extend(args)
	return p.AppendPipeline.AppendEntries(args, resp)
}

// extend adds the following entries to a request that Raft has filled. If a later leader has replaced them, the
// transport refuses the request, as it does when Raft has read such entries.
func (t raftTransport) extend(args *hraft.AppendEntriesRequest) {
	if len(args.Entries) < maxAppendEntries || !t.r.started.Load() {
		return
	}
	size := 0
	for _, e := range args.Entries {
		size += len(e.Data)
	}
	last := min(t.r.Raft.LastIndex(), args.PrevLogEntry+appendEntriesMax)
	for index := args.PrevLogEntry + uint64(len(args.Entries)) + 1; index <= last && size < appendBytesMax; index++ {
		e := new(hraft.Log)
		if t.r.Log.GetLog(index, e) != nil {
			return
		}
		if len(e.Data) < appendCopyBelow {
			e.Data = bytes.Clone(e.Data)
		}
		args.Entries, size = append(args.Entries, e), size+len(e.Data)
	}
}
