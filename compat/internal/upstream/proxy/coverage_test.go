package proxy

import (
	"strings"
	"testing"
)

func FuzzOnlyAShardsOwnLineConfirmsItsSlots(f *testing.F) {
	const line = "$1\r\nid 127.0.0.1:1@2 myself,master - 0 0 1 connected "
	var all routes
	for reply, want := range map[string]bool{
		line + "0-16383\n": true, line + "0 1-16383 [5-<-id]\n": true, "-NOPERM": true,
		line + "1-16383\n": false, line + "0-16383 [5->-id]\n": false, line + "-1-99999": false, "-ERR connection lost": false,
	} {
		f.Add(reply)
		if all.confirmedBy(0, reply) != want {
			f.Errorf("%q: want %v", reply, want)
		}
	}
	f.Fuzz(func(t *testing.T, reply string) {
		if all.confirmedBy(0, reply) && !strings.HasPrefix(reply, "-") && !strings.Contains(reply, "myself") {
			t.Error("confirmed")
		}
	})
}
