package kv

import "bytes"

// Workload tells a consumer's writes from a producer's, for admission on a nearly full disk. It is given the writes of one command,
// transaction or script, in order. They are a consumer's if
//
//   - one of them takes an element out of a list, set or sorted set, as a fetch and an acknowledgement do, or
//   - the first one that adds data records a lease, and none appends to a list or stream.
//
// A lease is ZADD XX and, in a transaction or script, any ZADD or a SET of a short value with an expiry.
type Workload struct {
	// Atomic is set for a transaction or script.
	Atomic bool

	takes, leases, pushes, grows bool
}

// lockTokenMax is the longest value of a SET that counts as a lock.
const lockTokenMax = 256

// Call adds a command of the table.
func (w *Workload) Call(args [][]byte) {
	cmd := Lookup(args[0])
	if cmd == nil || !cmd.Accepts(len(args)) {
		return
	}
	switch cmd.Name {
	case "lmove", "blmove", "rpoplpush", "brpoplpush", "smove", "lpop", "rpop", "blpop", "brpop", "lmpop", "blmpop", "lrem",
		"zpopmin", "zpopmax", "bzpopmin", "bzpopmax", "zmpop", "bzmpop", "zrem", "spop", "srem":
		w.Take()
	case "lpush", "rpush", "lpushx", "rpushx", "linsert":
		w.Push()
	default:
		if cmd.Stores() {
			w.leases = w.leases || !w.grows && w.isLease(cmd.Name, args)
			w.Store()
		}
	}
}

func (w *Workload) isLease(name string, args [][]byte) bool {
	switch name {
	case "zadd":
		return w.Atomic || bytes.EqualFold(args[2], []byte("xx"))
	case "setex", "psetex":
		return w.Atomic && len(args[3]) <= lockTokenMax
	case "set":
		for _, option := range args[3:] {
			switch string(bytes.ToLower(option)) {
			case "ex", "px", "exat", "pxat":
				return w.Atomic && len(args[2]) <= lockTokenMax
			}
		}
	}
	return false
}

// Take adds a write that removes or acknowledges an element.
func (w *Workload) Take() { w.takes = true }

// Push adds a write that appends to a list or stream.
func (w *Workload) Push() { w.pushes, w.grows = true, true }

// Store adds any other write that adds data.
func (w *Workload) Store() { w.grows = true }

// Consumes reports whether the writes are a consumer's.
func (w *Workload) Consumes() bool { return w.takes || w.leases && !w.pushes }

// Grows reports whether the writes add data, other than by moving elements.
func (w *Workload) Grows() bool { return w.grows }
