package engine

import "tercet.dev/tercet/internal/kv"

// Consumes classifies an encoded command that adds data (CommandInfo.Stores), so that a node with a nearly full disk can reject
// producers and still serve consumers. consumes is set for commands that workers use to fetch, lock and finish jobs; kv.Workload has
// the rules. grows is false if the command only moves elements between keys. No replicated state depends on the result.
func Consumes(cmd []byte) (consumes, grows bool) {
	var w kv.Workload
	r := newReader(cmd[2:])
	switch Kind(cmd[0]) {
	case CmdExec:
		w.Atomic = true
		r.execWatches()
		for range r.Count(2) {
			if it := r.execItem(); !it.read {
				classify(&w, it.bytes)
			}
		}
	case CmdScriptEffects:
		w.Atomic = true
		for writes := newReader(decodeScriptEffects(&r).(*scriptEffects).writes); len(writes.Rest) > 0; {
			classify(&w, writes.Bytes())
		}
	default:
		classify(&w, cmd)
	}
	return w.Consumes(), w.Grows()
}

// classify adds one write to a workload.
func classify(w *kv.Workload, cmd []byte) {
	switch Kind(cmd[0]) {
	case CmdCall:
		r := newReader(cmd[2:])
		w.Call(decodeCall(&r).(*Call).Args)
	case CmdStreamAdd, CmdPublish:
		w.Push()
	case CmdStreamReadGroup, CmdStreamAck, CmdStreamClaim, CmdStreamAutoClaim:
		w.Take()
	case CmdStreamGroup: // workers create their group when they start
		w.Take()
		w.Store()
	default:
		if stores(cmd) {
			w.Store()
		}
	}
}
