package scripting

import (
	"errors"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/pubsub"
	"tercet.dev/tercet/engine/kv"
)

// published is the runner's state for the messages of one request.
type published struct {
	// logged is the unit's Logged, and noted is set once it has a NoteLogged.
	logged, noted bool
	// receipt is that of the current step, if it is a PUBLISH.
	receipt uint64
	// barred is set behind a plain PUBLISH, which the connection sends only after this request.
	barred bool
	// bytes is the size of the logged messages.
	bytes int
}

// errBarred ends a request before a unit whose message would overtake a plain PUBLISH.
var errBarred = errors.New("ERR the script must wait for an earlier PUBLISH")

// roundTripWork is what a script is charged for a request to the other nodes.
const roundTripWork = 2000

// publish implements PUBLISH. It only records the message, which is delivered after the commit. The nodes are asked for
// their subscribers only if a script uses the reply.
func (r *Runner) publish(spec *command.Spec, args [][]byte) (kv.Value, error) {
	if text := pubsub.RefuseMessage(args[1], args[2]); text != "" {
		return kv.Error(text), nil
	}
	m := pubsub.Message{Shard: spec.Name == "spublish", Channel: args[1], Payload: args[2], Receipt: r.published.receipt}
	if err := r.record(spec, m); err != nil || m.Receipt != 0 || r.vm.DiscardsReply() {
		return kv.Null, err
	}
	name := spec.Name + " " + string(m.Channel)
	if _, known := r.subscribers[name]; !known {
		r.subscribers[name], _ = r.Relay.Count(m.Shard, m.Channel)
		r.vm.Spend(roundTripWork)
	}
	return kv.Int(r.subscribers[name]), nil
}

// record adds a message to the commit or, in a unit that is not Logged, to the notes.
func (r *Runner) record(spec *command.Spec, m pubsub.Message) error {
	p := &r.published
	switch {
	case !p.logged && m.Shard:
		return r.note(NoteShardPublish, m.Channel, m.Payload)
	case !p.logged:
		return r.note(NotePublish, m.Channel, m.Payload)
	case p.barred:
		return errBarred
	case !p.noted:
		p.noted, r.notes = true, append(r.notes, Note{NoteLogged, make([][]byte, 2)})
	}
	if pubsub.IsLarge(m.Payload) {
		r.notes = append(r.notes, Note{NoteLoggedLarge, [][]byte{[]byte(spec.Name), m.Channel}})
	}
	size := len(m.Channel) + len(m.Payload)
	p.bytes, r.noted = p.bytes+size, r.noted+size
	if err := r.checkReply(r.noted); err != nil {
		return err
	}
	_, err := r.spec.Apply(&operation.Notify{Message: m})
	return abortError(err)
}
