package keyevent

import (
	"strconv"

	"tercet.dev/tercet/internal/codec"
)

// Append appends an event for the channels that f selects. A transaction's log entry has this encoding:
//
//	channels u8 (1 keyspace, 2 keyevent) | database u8 | name | key
func Append[K string | []byte](b []byte, f Flags, name string, db int, key K) []byte {
	b = append(b, byte(f&Channels/Keyspace), byte(db))
	return codec.AppendBytes(codec.AppendBytes(b, name), key)
}

// EachMessage visits the pub/sub messages of consecutive encoded events. channel is valid during the call.
func EachMessage(events []byte, visit func(channel, payload, key []byte)) {
	channel := make([]byte, 0, 64)
	for r := (codec.Reader{Rest: events}); len(r.Rest) > 0; {
		f, db, name, key := Flags(r.Byte())*Keyspace, r.Byte(), r.Bytes(), r.Bytes()
		if r.Failed {
			return
		}
		if f&Keyspace != 0 {
			channel = appendChannel(channel[:0], "__keyspace@", db, key)
			visit(channel, name, key)
		}
		if f&Keyevent != 0 {
			channel = appendChannel(channel[:0], "__keyevent@", db, name)
			visit(channel, key, key)
		}
	}
}

func appendChannel(b []byte, prefix string, db byte, suffix []byte) []byte {
	b = strconv.AppendUint(append(b, prefix...), uint64(db), 10)
	return append(append(b, "__:"...), suffix...)
}
