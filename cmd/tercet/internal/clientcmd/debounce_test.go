package clientcmd

import (
	"strings"
	"testing"
)

func TestSendDebounces(t *testing.T) {
	c := terminal{t, startNode(t)}
	edit := strings.Fields("send edits x --delay 1h --debounce-key document --debounce-max-wait 2h")
	first, last := strings.TrimSpace(c.must(edit...)), strings.TrimSpace(c.must(edit...))
	for id, want := range map[string]string{first: "state replaced replaced by " + last, last: "tercet-debounce-max-wait-seconds 7200"} {
		if out := c.must("message", "show", "edits", id); !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			t.Errorf("want %q in\n%s", want, out)
		}
	}
	for flags, want := range map[string]string{
		"--debounce-key k":                                   "needs --delay",
		"--delay 1m --debounce-key=":                         "is empty",
		"--delay 1m --debounce-max-wait 1m":                  "needs --debounce-key",
		"--delay 1m --debounce-key k --debounce-max-wait 0s": "at least --delay",
	} {
		if code, _, stderr := c.pipe("", strings.Fields("send edits x "+flags)...); code != 2 || !strings.Contains(stderr, want) {
			t.Errorf("%s exited with %d: %s", flags, code, stderr)
		}
	}
}
