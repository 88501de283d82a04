package compat

import (
	"testing"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

func TestOnlyXAddIsToldToRetryWithIDMP(t *testing.T) {
	b := newFake()
	b.submit = func(_ proto.Command, done func(raft.Reply, error)) { done(raft.Reply{}, errs.Of(errs.OutcomeUnknown)) }
	_, addr := start(t, Options{Backend: b})
	c := dial(t, addr)
	const add, other = "-ERR outcome unknown, retry with IDMP", "-" + render.ErrUnknownOutcome
	c.pipeline([2]string{"XADD s * f 1", add}, [2]string{"XADD s * f 2", add}, [2]string{"INCR n", other}, [2]string{"XADD s 1-1 f v", add})
	c.want("XADD s ACKED MAXLEN 1 * f v", add)
	c.want("BRPOP jobs 1", other)
}

func TestIncrExOfAMissingKeyWithXX(t *testing.T) {
	s, addr := nodeServer(t)
	c := dial(t, addr)
	const zeros = "*2|:0|:0"
	c.want("INCREX n XX", zeros)
	c.want("INCREX n XX BYFLOAT 0.5", "*2|$1|0|$1|0")
	c.wantScript("return redis.call('increx', 'n', 'xx')", zeros)
	c.pipeline([2]string{"MULTI", "+OK"}, [2]string{"INCREX n XX", "+QUEUED"}, [2]string{"EXEC", "*1|" + zeros},
		[2]string{"EVAL return(1) 1 k", ":1"}, [2]string{"INCREX n XX", zeros},
		[2]string{"MULTI", "+OK"}, [2]string{"EVAL return(1) 1 k", "+QUEUED"}, [2]string{"INCREX n XX", "+QUEUED"}, [2]string{"EXEC", "*2|:1|" + zeros})
	c.want("EXISTS n", ":0")

	// A client session records the engine's reply, so replicas of all releases must agree on it.
	call := proto.Call{Args: [][]byte{[]byte("increx"), []byte("n"), []byte("xx")}}
	reply, err := s.backend.Propose(t.Context(), raft.Proposal{Command: call.AppendTo(nil)})
	if want := new(kv.Array([]kv.Value{kv.Null, kv.Int(0)})).AppendTo(nil); err != nil || string(reply.Stream.Value) != string(want) {
		t.Errorf("the engine replies %+v, %v", reply.Stream, err)
	}
}
