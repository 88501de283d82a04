package compat

import (
	"errors"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/nodetest"
)

func TestSealedTopic(t *testing.T) {
	t.Parallel()
	s, addr := nodeServer(t)
	c, blocked := dial(t, addr), dial(t, addr)
	propose := func(cmd []byte, want errs.Code) {
		t.Helper()
		if r, err := s.backend.Propose(t.Context(), raft.Proposal{Command: cmd}); err != nil || r.Code != want {
			t.Fatalf("code %v, %v; want %v", r.Code, err, want)
		}
	}
	raise := func(topic string) []byte { return (&seal.Command{Op: seal.Raise, Topic: topic, Epoch: 1}).Encode() }
	propose((&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Retention: time.Hour, Body: []byte("m")}}}).AppendTo(nil), errs.OK)
	c.want("SET k v", "+OK")
	c.checkInScripts([][2]string{{"XADD s 1-1 f v", "$3|1-1"}})
	propose(raise("s"), errs.Precondition)
	blocked.blockOn(s, 1, "XREAD BLOCK 0 STREAMS t $")
	propose(raise("t"), errs.OK)
	propose(raise("absent"), errs.OK)
	moved := "-" + render.CodeText(errs.Moved)
	blocked.wantReply("a blocked XREAD", moved)

	var refused [][2]string
	for _, line := range []string{"XADD t * f v", "XADD absent * f v", "XLEN t", "XLEN absent", "XRANGE t - +", "XREAD STREAMS s t 0 0", "XDEL t 1-1",
		"XTRIM t MAXLEN 0", "XSETID t 1-1", "XINFO STREAM t", "XINFO GROUPS t", "XGROUP CREATE t g 0 MKSTREAM", "XGROUP DESTROY t g",
		"XREADGROUP GROUP g c STREAMS t >", "XACK t g 1-1", "XCLAIM t g c 0 1-1", "XAUTOCLAIM t g c 0 0", "XPENDING t g", "TERCET SETSTREAM t PAUSED yes",
		"DEL k t", "UNLINK t", "SET t v", "MSET k w t w", "LPUSH absent v", "RENAME t u", "RENAME k t", "RENAME s absent", "COPY t u",
		"COPY k t REPLACE", "MOVE t 1", "EXPIRE t 10", "SUNIONSTORE t none", "FLUSHDB", "FLUSHALL"} {
		refused = append(refused, [2]string{line, moved})
		c.check([][2]string{{"MULTI", "+OK"}, {line, "+QUEUED"}, {"EXEC", "*1|" + moved}})
	}
	c.check(refused)
	c.checkInScripts(refused[:len(refused)-2]) // scripts cannot flush
	c.check([][2]string{{"GET k", "$1|v"}, {"XLEN s", ":1"}, {"TYPE t", "+stream"}, {"EXISTS absent u", ":0"}, {"SELECT 1", "+OK"}, {"SET t v", "+OK"}, {"FLUSHDB", "+OK"}})
}

// otherCell is a node of a cell other than the first.
type otherCell struct {
	*raft.Node
	access.Store
}

func (otherCell) LargeMemory() *budget.Pool { return budget.New(1 << 30) }
func (otherCell) Persist(*access.Table)     {}
func (otherCell) NoteQuery(*proto.Query)    {}

func (otherCell) RefuseValkey() error { return errors.New("not here") }

func TestOtherCellRefusesData(t *testing.T) {
	t.Parallel()
	_, addr := start(t, Options{Backend: otherCell{Node: nodetest.Start(t, 1)[0]}, FlushAllowed: true})
	c := dial(t, addr)
	for _, line := range []string{"GET k", "SET k v", "XADD s * f v", "SCAN 0", "DBSIZE", "FLUSHALL", "EVAL return(1) 0", "WATCH k", "PUBLISH c m", "SUBSCRIBE c"} {
		c.want(line, "-ERR not here")
	}
	c.check([][2]string{{"PING", "+PONG"}, {"INFO server", "$…"}, {"MULTI", "+OK"}, {"SET k v", "-ERR not here"}, {"EXEC", "-EXECABORT…"}})
}
