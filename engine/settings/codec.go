package settings

import (
	"encoding/binary"
	"time"

	"tercet.dev/tercet/internal/codec"
)

// The binary format of commands, query results and stored rows. The released fields have a fixed layout. A flag announces a
// nonempty Extra after them, so settings without one encode exactly as in the releases.

// AppendTopic appends the encoding of s.
func AppendTopic(b []byte, s *Topic) []byte {
	b = appendFlags(b, s.Paused, s.DropAcknowledged, s.Extra != Extra{})
	b = appendMillis(b, s.RetentionDefault, s.RetentionMax)
	b = binary.AppendUvarint(b, uint64(max(s.MessageBytesMax, 0)))
	return s.Extra.append(binary.AppendUvarint(b, s.DepthMax))
}

// ReadTopic decodes what AppendTopic wrote.
func ReadTopic(r *codec.Reader) Topic {
	f := r.Flags(3)
	return Topic{Paused: f&1 != 0, DropAcknowledged: f&2 != 0, RetentionDefault: readMillis(r), RetentionMax: readMillis(r),
		MessageBytesMax: int64(r.UpTo(1 << 50)), DepthMax: r.Uvarint(), Extra: readExtra(r, f&4 != 0)}
}

// AppendGroup appends the encoding of s.
func AppendGroup(b []byte, s *Group) []byte {
	b = appendFlags(b, s.Paused, s.Park == On, s.Ordered, s.Fair, s.KeyConcurrency > 0, s.Extra != Extra{})
	if s.KeyConcurrency > 0 {
		b = binary.AppendUvarint(b, uint64(s.KeyConcurrency-1))
	}
	b = binary.AppendUvarint(b, uint64(s.MaxDeliveries))
	// The releases of feature level 9 skip the place of Off, so they read it as their false.
	b = codec.AppendBool(appendMillis(b, s.ParkedRetention), s.Park == Off)
	b = appendMillis(b, s.InitialDelay, s.StartDelay, s.Visibility)
	b = binary.AppendUvarint(b, uint64(max(s.NotBefore, 0)))
	b = binary.AppendUvarint(b, uint64(max(s.MaxConcurrency, 0)))
	return s.Extra.append(appendNames(codec.AppendBytes(b, s.Deployment), s.ExcludeDeployments))
}

// ReadGroup decodes what AppendGroup wrote.
func ReadGroup(r *codec.Reader) Group {
	f := r.Flags(6)
	s := Group{Paused: f&1 != 0, Ordered: f&4 != 0, Fair: f&8 != 0}
	if f&16 != 0 {
		s.KeyConcurrency = int(r.UpTo(1<<31-2)) + 1
	}
	s.MaxDeliveries, s.ParkedRetention = uint32(r.UpTo(1<<32-1)), readMillis(r)
	switch off := r.Bool(); {
	case f&2 != 0 && off:
		r.Fail()
	case f&2 != 0 || off:
		s.Park = Choose(!off)
	}
	s.InitialDelay, s.StartDelay, s.Visibility = readMillis(r), readMillis(r), readMillis(r)
	s.NotBefore, s.MaxConcurrency = int64(r.UpTo(1<<61)), int(r.UpTo(1<<31))
	s.Deployment, s.ExcludeDeployments, s.Extra = r.Text(), readNames(r), readExtra(r, f&32 != 0)
	return s
}

// hasAlso is the bit above a Mask that announces the names of further selected settings.
const hasAlso = 1 << 16

// AppendSelection appends the result of Table.Selection.
func AppendSelection(b []byte, only Mask, also string) []byte {
	if also == "" {
		return binary.AppendUvarint(b, uint64(only))
	}
	return codec.AppendBytes(binary.AppendUvarint(b, hasAlso|uint64(only)), also)
}

// ReadSelection decodes what AppendSelection wrote. A mask above limit is malformed.
func ReadSelection(r *codec.Reader, limit Mask) (only Mask, also string) {
	n := r.Uvarint()
	if n&hasAlso != 0 {
		also = r.Text()
	}
	if n&^hasAlso > uint64(limit) || n&hasAlso != 0 && also == "" {
		r.Fail()
	}
	return Mask(n), also
}

func (x Extra) append(b []byte) []byte {
	if x.encoded == "" {
		return b
	}
	return codec.AppendBytes(b, x.encoded)
}

// readExtra accepts only the canonical encoding, because replicas hash it.
func readExtra(r *codec.Reader, present bool) Extra {
	if !present {
		return Extra{}
	}
	x, last := Extra{r.Text()}, ""
	var canonical []byte
	for name, v := range x.all {
		if name > last {
			canonical, last = appendEntry(canonical, name, v), name
		}
	}
	if len(canonical) == 0 || string(canonical) != x.encoded {
		r.Fail()
		return Extra{}
	}
	return x
}

func appendFlags(b []byte, flags ...bool) []byte {
	var f byte
	for i, on := range flags {
		if on {
			f |= 1 << i
		}
	}
	return append(b, f)
}

func appendMillis(b []byte, durations ...time.Duration) []byte {
	for _, d := range durations {
		b = binary.AppendUvarint(b, uint64(max(d, 0)/time.Millisecond))
	}
	return b
}

// readMillis reads a duration of at most 100 years.
func readMillis(r *codec.Reader) time.Duration {
	return time.Duration(r.UpTo(100*366*86400*1000)) * time.Millisecond
}

func appendNames(b []byte, names []string) []byte {
	b = binary.AppendUvarint(b, uint64(len(names)))
	for _, name := range names {
		b = codec.AppendBytes(b, name)
	}
	return b
}

func readNames(r *codec.Reader) (names []string) {
	for range r.Count(1) {
		names = append(names, r.Text())
	}
	return names
}
