package proto

import (
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/engine/proto/trait"
)

// Consumes classifies an encoded command that adds data (CommandInfo.Stores), so that a node with a nearly full disk can reject
// producers and still serve consumers. consumes is set for commands that workers use to fetch, lock and finish jobs; kv.Workload has
// the rules. grows is false if the command only moves elements between keys. No replicated state depends on the result.
func Consumes(cmd []byte) (consumes, grows bool) {
	var w kv.Workload
	r := NewReader(cmd[2:])
	switch Kind(cmd[0]) {
	case CmdExec:
		w.Atomic = true
		r.ExecWatches()
		for range r.Count(2) {
			if it := r.ExecItem(); !it.Read {
				Classify(&w, it.Bytes)
			}
		}
	case CmdScriptEffects:
		w.Atomic = true
		for writes := NewReader(DecodeScriptEffects(&r).(*ScriptEffects).Writes); len(writes.Rest) > 0; {
			Classify(&w, writes.Bytes())
		}
	default:
		Classify(&w, cmd)
	}
	return w.Consumes(), w.Grows()
}

// Classify records one encoded write in w, which tells consumers' commands from producers' when the disk is nearly full.
func Classify(w *kv.Workload, cmd []byte) {
	switch kind := Kind(cmd[0]); {
	case kind == CmdCall:
		r := NewReader(cmd[2:])
		w.Call(decodeCall(&r).(*Call).Args)
	case kind == CmdSeal:
		if inner := seal.Inner(cmd); len(inner) > 0 {
			Classify(w, inner)
		}
	case kind.Is(trait.Appends):
		w.Push()
	case kind.Is(trait.Drains):
		w.Take()
		if kind.Is(trait.CreatesGroup) { // workers create their group when they start
			w.Store()
		}
	case Stores(cmd):
		w.Store()
	}
}
