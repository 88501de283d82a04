package scripting

import (
	"context"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/lua/script"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// Eval has the leader run a script of the node's own, with all permissions. The script must not publish. An error reply is returned as
// an unknown outcome, because the writes before it remain.
func Eval(ctx context.Context, node *raft.Node, db uint8, source string, keys, args []string) (kv.Value, error) {
	compiled, err := script.Compile([]byte(source))
	if err != nil {
		return kv.Null, err
	}
	step := Step{db: db, sha: compiled.SHA, keys: len(keys)}
	for _, words := range [][]string{keys, args} {
		for _, word := range words {
			step.args = append(step.args, []byte(word))
		}
	}
	request := scriptRequest{databases: kv.Databases, user: []byte("default"), rules: []byte("on ~* +@all"),
		sources: [][]byte{[]byte(source)}, units: (&Unit{Steps: []Step{step}}).appendTo(nil)}
	reply, err := node.Propose(ctx, raft.Proposal{Command: request.appendTo((&proto.Script{}).AppendTo(nil))})
	if err != nil {
		return kv.Null, err
	}
	if reply.Code != errs.OK {
		return kv.Null, errs.Of(reply.Code)
	}
	var outcomes []Outcome
	if reply.Stream != nil {
		outcomes = Outcomes(reply.Stream.Value)
	}
	if len(outcomes) != 1 || len(outcomes[0].Replies) != 1 {
		return kv.Null, errs.Of(errs.OutcomeUnknown)
	}
	text := outcomes[0].Replies[0]
	if outcomes[0].State == Aborted && string(text) != render.ErrUnknownOutcome {
		return kv.Null, errs.New(errs.Precondition, "the script has changed nothing: %s", text)
	}
	value, err := kv.Decode(text)
	if err != nil || value.Type == kv.TypeError {
		return kv.Null, errs.New(errs.OutcomeUnknown, "the script has stopped: %s", value.Bytes)
	}
	return value, nil
}
