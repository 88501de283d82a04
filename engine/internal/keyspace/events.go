package keyspace

import (
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/engine/proto/notify"
)

// Keyspace notifications change no state. They only appear among the messages in an entry's Effects.

// eventBatchBytes is the size at which a message takes no further event.
const eventBatchBytes = 16 << 10

// Events returns the notifications that the entry being applied sends. A script's fork sends none:
// its stream commands are applied again at the commit.
func (ks *State) Events() keyevent.Flags {
	if ks.Store.Effects == nil {
		return 0
	}
	return ks.Documents.KeyEvents()
}

// KeyEvent implements kv.EventSink.
func (ks *State) KeyEvent(name string, db int, key []byte) {
	m := ks.eventBatch()
	m.Payload = keyevent.Append(m.Payload, ks.Events(), name, db, key)
}

// NotifyStream sends an event of a stream command.
func (ks *State) NotifyStream(name, topic string) {
	if flags := ks.Events(); flags.Sends(keyevent.Stream) {
		db, key := kv.Split(topic)
		m := ks.eventBatch()
		m.Payload = keyevent.Append(m.Payload, flags, name, db, key)
	}
}

// NotifyEncoded sends an event that a transaction has recorded.
func (ks *State) NotifyEncoded(event []byte) {
	if ks.Events() != 0 {
		m := ks.eventBatch()
		m.Payload = append(m.Payload, event...)
	}
}

// eventBatch returns the message that takes the next event.
func (ks *State) eventBatch() *notify.Message {
	fx := ks.Store.Effects
	if n := len(fx.Messages); n == 0 || !fx.Messages[n-1].Events || len(fx.Messages[n-1].Payload) >= eventBatchBytes {
		fx.Messages = append(fx.Messages, notify.Message{Events: true, Payload: make([]byte, 0, 64)})
	}
	return &fx.Messages[len(fx.Messages)-1]
}
