package document

import "tercet.dev/tercet/engine/kv/keyevent"

// KeyEvents returns the setting of keyspace notifications.
func (dt *Tables) KeyEvents() keyevent.Flags {
	if dt.Store.Level < keyevent.Level {
		return 0
	}
	return dt.keyEvents
}

// cacheKeyEvents follows each change of a document. An invalid setting counts as off.
func (dt *Tables) cacheKeyEvents(table, key string, value []byte) {
	if table == keyevent.Table && key == keyevent.Parameter {
		dt.keyEvents, _ = keyevent.Parse(string(value))
	}
}
