package keyevent

import (
	"slices"
	"testing"
)

func FuzzParse(f *testing.F) {
	for _, text := range []string{"", "KEA", "Egx", "g$lshzxetd", "Em", "\xff"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		flags, _ := Parse(text)
		if again, err := Parse(flags.String()); err != nil || again != flags {
			t.Errorf("%q is %q, and then %q, %v", text, flags, again, err)
		}
	})
}

func FuzzEachMessage(f *testing.F) {
	f.Add("a\x00 b", []byte{3, 0, 9})
	f.Fuzz(func(t *testing.T, key string, rest []byte) {
		var got []string
		EachMessage(append(Append(nil, All|Channels, "set", 15, key), rest...), func(channel, payload, _ []byte) {
			got = append(got, string(channel), string(payload))
		})
		if !slices.Equal(got[:4], []string{"__keyspace@15__:" + key, "set", "__keyevent@15__:set", key}) {
			t.Errorf("%q", got)
		}
	})
}

func TestLogFormat(t *testing.T) {
	if got := string(Append(nil, Generic|Keyevent, "del", 7, "k")); got != "\x02\x07\x03del\x01k" {
		t.Errorf("%q", got)
	}
}
