package kv

import "tercet.dev/tercet/engine/kv/keyevent"

// EventSink takes the keyspace notifications of commands. key is valid during the call.
type EventSink interface {
	KeyEvent(name string, db int, key []byte)
}

// notify sends an event. A command calls it after its change, when it can no longer be refused. It
// counts no work, so that the setting does not change what a log entry does.
func (k *Keyspace) notify(class keyevent.Flags, name string, o *object) {
	if k.Events.Sends(class) {
		k.EventSink.KeyEvent(name, o.db, o.name)
	}
}

// notifyRemoval is notify for a change that may have emptied a collection.
func (k *Keyspace) notifyRemoval(class keyevent.Flags, name string, o *object) {
	k.notify(class, name, o)
	if o.kind == KindNone {
		k.notify(keyevent.Generic, "del", o)
	}
}

// notifyStore is notify for the destination of a result, which deletes the key if it is empty.
func (k *Keyspace) notifyStore(class keyevent.Flags, name string, o *object) {
	if o.kind != KindNone {
		k.notify(class, name, o)
	} else if o.existed {
		k.notify(keyevent.Generic, "del", o)
	}
}

// notifyExpiry reports that a command has set or removed the expiry of a key.
func (k *Keyspace) notifyExpiry(o *object) {
	switch {
	case o.kind == KindNone:
		k.notify(keyevent.Expired, "expired", o)
	case o.expiry.At == 0:
		k.notify(keyevent.Generic, "persist", o)
	default:
		k.notify(keyevent.Generic, "expire", o)
	}
}

// notifyString reports the write of a string, which also set its expiry if timed. An expiry that has
// passed only removes the old value.
func (k *Keyspace) notifyString(name string, o *object, timed bool) {
	if o.kind != KindNone {
		k.notify(keyevent.String, name, o)
	}
	if timed && (o.kind != KindNone || o.existed) {
		k.notifyExpiry(o)
	}
}

// notifyLapsed reports the expiry of what a key holds, if that has passed, before it is removed or overwritten.
func (k *Keyspace) notifyLapsed(o *object) {
	switch key, fields := o.stored.expiry.At, o.stored.lastDeadline; {
	case fields != 0 && fields <= k.Now && (key == 0 || fields < key):
		k.notify(keyevent.Hash, "hexpired", o)
		k.notify(keyevent.Generic, "del", o)
	case key != 0 && key <= k.Now:
		k.notify(keyevent.Expired, "expired", o)
	}
}

// The events of the two ends of a list or sorted set.
var (
	pushEvents = [2]string{"lpush", "rpush"}
	popEvents  = [2]string{"lpop", "rpop"}
	zpopEvents = [2]string{"zpopmin", "zpopmax"}
)
