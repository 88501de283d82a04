package scripting

import (
	"slices"
	"sync"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/memory"
	"tercet.dev/tercet/compat/internal/conn/replies"
	"tercet.dev/tercet/compat/internal/pubsub"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// Pipeline buffers the consecutive scripts that a connection has read and not yet run. They go to the leader as one request, before
// the connection submits any other command or reads more input. The connection then waits for the response, because the leader may execute
// a request more than once, so no later command may be in flight.
type Pipeline struct {
	Replies *replies.Queue
	Memory  *memory.Client
	// Databases is the number of databases that scripts may select.
	Databases int64
	// Propose sends the leader a request with n units, from a Pending.Number on. Perform carries out a side effect of a user's script.
	Propose func(request []byte, first uint64, n int) (raft.Reply, error)
	Perform func(user string, note Note)
	// Unlogged is given each reply that has needed no log entry, if its unit has a number.
	Unlogged func(number uint64, reply []byte)
	// Publishing reports whether the connection has queued PUBLISH commands.
	Publishing func() bool
	// Feed confirms logged messages.
	Feed *pubsub.Feed

	units []*Pending
	// afterPublish is set from a plain PUBLISH to the next unit that is Logged.
	afterPublish bool
	// encoded holds the queued scripts and transactions, encoded back to back, in buffer while they fit.
	encoded []byte
	buffer  *buffer
	// user is the ACL user that sent the queued scripts. rules are its ACL rules, without the passwords.
	user  *acl.User
	rules []byte
}

// Pending is a script, or a transaction with a script, that is queued for the leader and has no result yet.
type Pending struct {
	scripts []*cachedScript
	// newScript is set if the leader is unlikely to have cached one of the scripts.
	newScript bool
	size      int
	// Number is that of a connector's command, or 0. Those of one request are consecutive.
	Number uint64
	// Format writes the reply.
	Format func(w *resp.Buffer, o *Outcome)
	// Tally is nil unless a transaction has logged PUBLISH commands.
	Tally *pubsub.Tally
	// slot is the reply's position in the reply queue. If it is nil, the reply is the current one.
	slot *replies.Slot
}

// buffer has room for the scripts of a typical pipeline.
type buffer [16 << 10]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// Continues reports whether scripts of the user are queued. If not, the client's earlier commands
// must complete before Add.
func (q *Pipeline) Continues(user *acl.User) bool { return len(q.units) > 0 && q.user == user }

// NotePublish is called when the connection queues a plain PUBLISH.
func (q *Pipeline) NotePublish() { q.afterPublish = len(q.units) > 0 }

// Add queues a script, or a transaction with scripts, for the leader. If alone is set, Add runs it at once, unbatched, and writes
// the current reply.
func (q *Pipeline) Add(user *acl.User, p *Pending, u *Unit, alone bool) {
	if q.user != user {
		anonymous, _ := user.Set("resetpass")
		q.user, q.rules = user, []byte(anonymous.Rules())
	}
	if q.encoded == nil {
		q.buffer = buffers.Get().(*buffer)
		q.encoded = q.buffer[:0]
	}
	if u.Logged {
		u.afterPublish, q.afterPublish = q.afterPublish, false
	}
	before := len(q.encoded)
	q.encoded = u.appendTo(q.encoded)
	p.size, q.units = len(q.encoded)-before, append(q.units, p)
	if !alone {
		p.slot = q.Replies.Reserve(nil)
	}
	if alone || len(q.encoded) >= limits.EntryBytesTarget {
		q.Run()
	}
}

// Run has the leader run the queued scripts and transactions, and completes their replies.
func (q *Pipeline) Run() {
	units, encoded := q.units, q.encoded
	if q.buffer != nil {
		defer buffers.Put(q.buffer)
	}
	q.units, q.encoded, q.buffer, q.afterPublish = nil, nil, nil, false
	for withSources, most := false, len(units); len(units) > 0; {
		q.awaitPublishes(units[0])
		request, n := q.encode(units[:min(most, len(units))], encoded, withSources)
		reply, err := q.Propose(request, units[0].Number, n)
		if err == nil && reply.Code != errs.OK {
			err = errs.Of(reply.Code)
		}
		if code := errs.CodeOf(err); n > 1 && (code == errs.DiskFull || code == errs.MemoryLimit || code == errs.ZonesUnavailable) {
			most = 1 // only the commands that add data are to be refused
			continue
		}
		var response codec.Reader
		if reply.Stream != nil {
			response.Rest = reply.Stream.Value
		}
		withSources = response.Bool()
		sent, confirmed := units[:n], false
		for _, p := range sent {
			if err == nil && !response.Failed && len(response.Rest) == 0 {
				break // the remaining scripts have not run
			}
			o := readUnitOutcome(&response)
			if err == nil && response.Failed {
				err = errs.Of(errs.OutcomeUnknown)
			}
			if large := o.has(NoteLoggedLarge); large || !confirmed && o.has(NoteLogged) {
				q.confirm(reply.Index, sent, large)
				confirmed = true
			}
			q.completeUnit(p, &o, reply.Index != 0, err)
			units, encoded = units[1:], encoded[p.size:]
		}
		if len(q.Replies.Current().B) == 0 { // otherwise Emit does it
			q.Memory.Release(q.Replies.Held())
		}
		q.Replies.Flush()
	}
}

// awaitPublishes waits for the plain PUBLISH commands before a unit, which its messages must not overtake.
func (q *Pipeline) awaitPublishes(p *Pending) {
	if p.slot != nil && q.Publishing() {
		q.Replies.AwaitEarlier(p.slot)
	}
}

// confirm waits for the delivery of the messages that a request has logged.
func (q *Pipeline) confirm(index uint64, units []*Pending, large bool) {
	tallies := []*pubsub.Tally{{Large: large}}
	for _, p := range units {
		if p.Tally != nil {
			tallies = append(tallies, p.Tally)
		}
	}
	q.Feed.Await(index, tallies...)
}

func (o *Outcome) has(kind NoteKind) bool {
	return slices.ContainsFunc(o.Notes, func(n Note) bool { return n.Kind == kind })
}

// encode encodes a request to the leader for the first n queued scripts or transactions.
func (q *Pipeline) encode(units []*Pending, encoded []byte, withSources bool) (cmd []byte, n int) {
	request := scriptRequest{databases: q.Databases, user: []byte(q.user.Name), rules: q.rules}
	var sent []*cachedScript
	size, sources := 0, 0
	for _, p := range units {
		var more []*cachedScript
		added := 0
		for _, s := range p.scripts {
			if (withSources || p.newScript) && !slices.Contains(sent, s) {
				more, added = append(more, s), added+len(s.source)
			}
		}
		if n > 0 && (size+sources+p.size+added > 2*limits.EntryBytesTarget || p.Number > units[0].Number+uint64(n)) {
			break
		}
		sent, size, sources, n = append(sent, more...), size+p.size, sources+added, n+1
	}
	for _, s := range sent {
		request.sources = append(request.sources, s.source)
	}
	request.units = encoded[:size]
	cmd = (&proto.Script{}).AppendTo(make([]byte, 0, size+sources+len(q.rules)+64))
	return request.appendTo(cmd), n
}

// completeUnit performs the side effects of a finished script or transaction, such as PUBLISH, and formats its reply.
func (q *Pipeline) completeUnit(p *Pending, o *Outcome, logged bool, err error) {
	w, s := q.Replies.Current(), p.slot
	if s != nil {
		w = new(s.Buffer())
		if len(o.Replies) == 1 {
			w.B = make([]byte, 0, min(len(o.Replies[0])*3/2, memory.FreeBytes))
		}
	}
	if err != nil {
		w.Error(render.ErrorText(err))
	} else {
		if len(o.Notes) > 0 {
			q.awaitPublishes(p)
		}
		for _, note := range o.Notes {
			q.Perform(q.user.Name, note)
		}
		p.Format(w, o)
	}
	if s == nil {
		return
	}
	if !logged && p.Number != 0 {
		q.Unlogged(p.Number, w.B)
	}
	s.Set(w.B)
}
