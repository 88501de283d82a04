// Package keyevent defines keyspace notifications: the setting that selects them, and their encoding.
package keyevent

import (
	"fmt"
	"strings"

	"tercet.dev/tercet/engine/feature"
)

// The setting is the replicated document Parameter in Table. It has no effect below Level.
const (
	Table     = "valkey-config"
	Parameter = "notify-keyspace-events"
	Level     = feature.Level8
)

// Flags is a value of the setting: classes of events, and the channels that get them.
type Flags uint16

// letters has the character of each flag, from the lowest bit.
const letters = "g$lshzxetdKE"

// The flags. Tercet has no eviction and no modules, so those classes have no events.
const (
	Generic Flags = 1 << iota
	String
	List
	Set
	Hash
	ZSet
	Expired
	evicted
	Stream
	module
	// Keyspace selects the channel of the key, and Keyevent that of the event's name.
	Keyspace
	Keyevent

	// All is the classes of the character A.
	All      = Generic | String | List | Set | Hash | ZSet | Expired | evicted | Stream | module
	Channels = Keyspace | Keyevent
)

var unsupported = map[rune]string{'m': " (key misses)", 'n': " (new keys)"}

// Parse reads a value as CONFIG SET takes it.
func Parse(text string) (f Flags, _ error) {
	for _, c := range text {
		switch bit := strings.IndexRune(letters, c); {
		case c == 'A':
			f |= All
		case bit < 0:
			return 0, fmt.Errorf("the event class %q%s is not supported: use characters of 'A%s'", c, unsupported[c], letters)
		default:
			f |= 1 << bit
		}
	}
	return f, nil
}

// String returns the value as CONFIG GET shows it.
func (f Flags) String() string {
	var text []byte
	if f&All == All {
		text, f = append(text, 'A'), f&^All
	}
	for bit := range len(letters) {
		if f&(1<<bit) != 0 {
			text = append(text, letters[bit])
		}
	}
	return string(text)
}

// Sends reports whether the events of any of the classes go to a channel.
func (f Flags) Sends(classes Flags) bool { return f&classes != 0 && f&Channels != 0 }
