package monitor

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/cluster/peers"
)

func TestFormat(t *testing.T) {
	long := strings.Repeat("v", shownBytesMax)
	for command, want := range map[string]string{
		"set a b\x01\n\"\\\xff\a":          `"set" "a" "b\x01\n\"\\\xff\a"`,
		"AUTH x y":                         `"AUTH" "(redacted)" "(redacted)"`,
		"hello 2 auth default x setname n": `"hello" "2" "auth" "(redacted)" "(redacted)" "setname" "n"`,
		"get auth x":                       `"get" "auth" "x"`,
		"set k " + long + " EX 1":          `"set" "k" "` + long[6:] + `... (6 more bytes)" "... (2 more arguments)"`,
	} {
		if got := format(time.Unix(5, 7000), 2, "a:1", bytes.Split([]byte(command), []byte(" "))); got != "5.000007 [2 a:1] "+want {
			t.Errorf("%.40q: %.200s", command, got)
		}
	}
}

func TestBacklogIsBoundedAndExpires(t *testing.T) {
	var f Feed
	token, command := [][]byte{[]byte("t")}, [][]byte{[]byte("echo"), make([]byte, shownBytesMax)}
	f.Serve(token)
	const commands = 20
	for range commands {
		f.Record(time.Now(), 0, "a:1", command)
	}
	lines, size := f.Serve(token), 0
	for _, line := range lines {
		size += len(line.Key) + len(line.Value)
	}
	notice := fmt.Sprintf(`"(%d commands not shown)"`, commands-(len(lines)-1))
	if last := lines[len(lines)-1].Value; size > peers.PageBytes || !strings.HasSuffix(last, notice) {
		t.Errorf("%d bytes, ending with %.100s", size, last)
	}
	f.Record(time.Now().Add(2*expireAfter), 0, "a:1", command)
	if f.Active() {
		t.Error("a backlog that is not polled stays")
	}
}
