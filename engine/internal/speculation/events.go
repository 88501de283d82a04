package speculation

import (
	"tercet.dev/tercet/engine/internal/commands/apply"
	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/internal/codec"
)

// eventRecorder is a Transaction as the kv.EventSink of its commands. Replicas get only their rows, so
// the events are replicated too, in order with the stream commands and pub/sub messages.
type eventRecorder Transaction

// KeyEvent implements kv.EventSink.
func (t *eventRecorder) KeyEvent(name string, db int, key []byte) {
	t.encoded = keyevent.Append(append(t.encoded[:0], apply.ChangeEvent), t.overlay.Events, name, db, key)
	t.streamBytes += len(t.encoded) + 1
	t.wrote, t.streamLog = true, codec.AppendBytes(t.streamLog, t.encoded)
}
