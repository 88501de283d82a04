package kv

import (
	"encoding/binary"
	"strings"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Key is a key of a database.
type Key struct {
	DB   int
	Name []byte
}

// Hash returns a hash of the database and the name. It is stored.
func (k Key) Hash() uint64 { return xxhash.Sum64(k.Name) + uint64(k.DB) }

// Streams holds the contents of streams, of which the rows have only the header. It is told what a command does to such a key.
type Streams interface {
	// DropStream deletes a stream, if it exists.
	DropStream(db int, key []byte)
	// ExpireStream sets a stream's expiry.
	ExpireStream(db int, key []byte, expiry Expiry)
	// MoveStream and CopyStream replace any stream at to. After an error other than errs.Internal nothing has changed.
	MoveStream(from, to Key) error
	CopyStream(from, to Key) error
	// FlushStreams deletes all streams of a database. It is called before the keys are deleted.
	FlushStreams(db int)
	// UsedAsStream reports whether a Valkey command has ever changed a stream or read it through a group. Otherwise it is a topic of
	// the queue protocol.
	UsedAsStream(key Key) (bool, error)
	// StreamBytes estimates the size of the entries that a stream has at a key time.
	StreamBytes(key Key, now int64) (int, error)
}

// Keyspace is what a command runs on. The caller sets the exported fields and may change them between commands. It keeps nothing
// else between commands, and is not safe for concurrent use.
type Keyspace struct {
	// Rows is never changed by a command without the flag write.
	Rows Rows
	// Streams may be nil if no key is a stream.
	Streams Streams
	// Seals is nil if no key is sealed.
	Seals Seals
	// Sweeper, if set, is told of each new expiry.
	Sweeper *Sweeper
	// Level is the cluster's feature level. It decides the limits and the row formats that commands use. Zero means FirstLevel.
	Level uint32
	// DB is the selected database.
	DB int
	// Now is the key time (cluster time plus downtime), which decides expiry, and Wall the Unix time. Both are in milliseconds.
	Now, Wall int64
	// Version is stored in the header of each key that changes.
	Version uint64
	// Seed determines the choices of SPOP and the other random commands, together with the key's contents.
	Seed uint64
	// InScript is set while a script calls the command. SORT then orders a set even if BY names a constant.
	InScript bool
	// InChunks allows replies of TypeChunks, which spare a long value one copy.
	InChunks bool
	// Room bounds the size of a reply. A command whose reply does not fit fails with errs.ReplyTooLarge and changes nothing.
	Room int
	// Budget, if set, replaces the limit on a command's work that feature level 3 has.
	Budget *Budget
	// Arena is that of the Transaction in Rows, or nil.
	Arena *Arena
	// Lapsed is raised to the latest expiry that a command has found to have passed.
	Lapsed int64
	// Hits and Misses count the keys that commands have looked up, by whether they existed.
	Hits, Misses uint64
	// OnRead, if set, is called for each key that a command looks up, whether or not it exists or changes.
	OnRead func(db int, key []byte)
	// OnChange, if set, is called for each key that is changed, created or deleted. kind is what the key holds afterwards.
	OnChange func(db int, key []byte, kind Kind)
	// OnExpired, if set, is called before a change of a key that has expired, or has a field that has.
	OnExpired func()
	// Events selects the keyspace notifications that EventSink gets.
	Events    keyevent.Flags
	EventSink EventSink

	// The running command's use of Room, its work, whether it may change a row, and whether it has.
	replied, work    int
	writing, changed bool
	// editing is set if the command works on a part of a string.
	editing bool
	// lastExpiry is the expiry that the key saved last had before. A pop that empties its key leaves no other trace of it.
	lastExpiry Expiry
	// workspace is set while a command runs.
	*workspace
}

// Run executes a command. args has the command's arity and begins with its name in lower case. The reply may refer to args.
//
// A client's mistake is an error reply. With the errors errs.InvalidName, errs.Moved and errs.ReplyTooLarge nothing has changed either.
// errs.Internal means that a row is unreadable, and the command may have been applied in part.
func (k *Keyspace) Run(cmd *Command, args [][]byte) (reply Value, err error) {
	longest := 0
	for _, arg := range args {
		longest = max(longest, len(arg))
	}
	if longest > limits.KeyBytesMax && (cmd.Stores() || strings.Contains(cmd.KeyFlags, "insert")) {
		cmd.EachKey(args, func(i int, _ string) {
			if len(args[i]) > limits.KeyBytesMax {
				err = errs.Of(errs.InvalidName)
			}
		})
		if err != nil {
			return Null, err
		}
	}
	if k.Seals != nil && cmd.Writes() && cmd.Name != SetEach {
		if err := k.checkSeals(cmd, args); err != nil {
			return Null, err
		}
	}
	if longest > ValueBytesMax(k.Level) && cmd.Stores() {
		return Error(k.errTooLong()), nil // an element that no reply can hold could never be popped
	}
	return k.guard(func() Value {
		k.writing = cmd.Writes()
		k.allocate(len(args) * valueBytes)
		reply := cmd.Run(k, args)
		k.allocate(k.replied * (2 - btoi(k.InScript))) // the reply is encoded, and then converted to RESP
		return reply
	})
}

// abort ends a command from any depth, as a panic that guard recovers.
type abort struct {
	reply Value
	err   error
}

// guard runs f as one command. Every exported method that reads rows goes through it.
func (k *Keyspace) guard(f func() Value) (reply Value, err error) {
	k.replied, k.work, k.writing, k.changed, k.editing = 0, 0, false, false, false
	outer := k.workspace
	k.workspace = workspaces.Get().(*workspace)
	defer func() {
		k.release()
		k.workspace = outer
		k.charge()
		switch r := recover().(type) {
		case nil:
		case abort:
			reply, err = r.reply, r.err
		default:
			panic(r)
		}
	}()
	return f(), nil
}

// fail ends the command with an error reply. There is no rollback, so a command makes all its checks before its first change.
func fail(text string) { panic(abort{reply: Error(text)}) }

// check ends the command if a row could not be read or decoded.
func check(err error) {
	if err != nil {
		panic(abort{err: errs.New(errs.Internal, "a row of the keyspace is unreadable").With(err)})
	}
}

// replyOverhead is what an item takes of Room beside its bytes. It is at least what Value.MaxSize counts.
const replyOverhead = 1 + binary.MaxVarintLen64

// bulk returns a reply with stored bytes, which it counts against Room. A write calls it before its first change.
func (k *Keyspace) bulk(b []byte) Value {
	k.reserve(len(b))
	return Bulk(b)
}

func (k *Keyspace) reserve(n int) {
	k.replied += n + replyOverhead
	if k.replied > k.Room && !k.changed {
		if k.Budget != nil {
			k.Budget.Exceeded = true
		}
		panic(abort{err: errs.Of(errs.ReplyTooLarge)})
	}
	k.allocate(valueBytes)
}

// get returns a row, or nil.
func (k *Keyspace) get(key []byte) []byte {
	value, _, err := k.Rows.Get(key)
	check(err)
	k.spend(rowWork + len(value))
	return value
}

func (k *Keyspace) set(key, value []byte) {
	k.changed = true
	k.allocate(len(key) + len(value) + changeOverhead)
	k.Rows.Set(key, value)
}

func (k *Keyspace) delete(key []byte) {
	k.changed = true
	k.allocate(len(key) + changeOverhead)
	k.Rows.Delete(key)
}

// counter returns the number in a row. A missing row is 0.
func (k *Keyspace) counter(key []byte) uint64 {
	n, _ := binary.Uvarint(k.get(key))
	return n
}

// addTo adds to the number in a row and returns the sum.
func (k *Keyspace) addTo(key []byte, delta int) uint64 {
	k.changed = true
	n := k.counter(key)
	if t, ok := k.Rows.(*Transaction); ok {
		t.counting(key, n)
	}
	n += uint64(delta)
	if n == 0 {
		k.delete(key)
	} else {
		k.set(key, binary.AppendUvarint(k.Arena.newBytes(8), n))
	}
	return n
}
