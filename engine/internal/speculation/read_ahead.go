package speculation

import (
	"bytes"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/kv"
)

// A job queue's script pops an ID and then reads the job, whose key is a prefix and that ID. With a backlog beyond the
// caches, each job would cost a read from the disk, on the one goroutine that runs all scripts. So once a script has done
// that, the jobs that are next in its queue are read in the background. That changes no result.
const (
	// After every readAheadStep pops, that many jobs are read, which come after those of the previous step.
	readAheadStep = 128
	// idBytesMax is the longest element that is taken for an ID.
	idBytesMax = 256
)

// popCounts counts the pops that were followed by a read of their job, by a hash of their queue.
type popCounts [256]uint8

// lastPop is a speculation's last pop, until a key that ends with id has been read. It must not outlive the speculation:
// reading the queue fills the row cache, which is valid only for keys that the speculation has recorded as read.
type lastPop struct {
	db        int
	queue, id string
	end       kv.PopEnd
}

// note records the reply to a command, if it is a pop.
func (a *lastPop) note(db int, cmd *kv.Command, args [][]byte, reply kv.Value) {
	end := kv.EndOf(cmd, args)
	if end == kv.NoEnd {
		return
	}
	if len(reply.Items) > 0 {
		reply = reply.Items[0]
	}
	a.end = kv.NoEnd
	if len(reply.Bytes) > 0 && len(reply.Bytes) <= idBytesMax && reply.Type == kv.TypeBulk {
		*a = lastPop{db, string(args[1]), string(reply.Bytes), end}
	}
}

// readAhead is called before a command on a key.
func (s *Speculation) readAhead(key []byte) {
	a := &s.pop
	if a.end == kv.NoEnd || a.db != s.overlay.DB || !bytes.HasSuffix(key, []byte(a.id)) {
		return
	}
	end, pops := a.end, &s.host.pops[uint8(xxhash.Sum64String(a.queue))]
	a.end = kv.NoEnd
	*pops++
	if *pops%readAheadStep != 0 {
		return
	}
	rows := s.overlay.Upcoming([]byte(a.queue), end, readAheadStep, readAheadStep, key[:len(key)-len(a.id)])
	st := s.sh.Store
	s.lockAlways()
	defer s.unlock()
	if st.Err() != nil {
		return
	}
	s.sh.Keyspace.Rows.Prefetch(rows, func(read func()) {
		st.Config.Spawn(func() {
			defer st.RecoverCorruption(new(error))
			read()
		})
	})
}
