package proto

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
)

// TestKindTableHasNoGap checks that exactly the declared kinds have a row in the table and a sample for the codec tests.
func TestKindTableHasNoGap(t *testing.T) {
	var declared [256]string
	files, _ := filepath.Glob("*.go")
	constant := regexp.MustCompile(`(?m)^(?:\t|const )(Cmd\w+) +Kind = (\d+)`)
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range constant.FindAllStringSubmatch(string(source), -1) {
			k, _ := strconv.Atoi(m[2])
			if declared[k] != "" {
				t.Errorf("%s and %s are both kind %d", declared[k], m[1], k)
			}
			declared[k] = m[1]
		}
	}
	var sampled [256]bool
	for name, c := range sampleCommands() {
		sampled[c.Kind()] = true
		if got, err := DecodeCommand(c.AppendTo(nil)); err != nil || got.Kind() != c.Kind() {
			t.Errorf("%s decodes to %T, %v", name, got, err)
		}
	}
	for k, name := range declared {
		if want := name != ""; (Kinds[k].Decode != nil) != want || sampled[k] != want {
			t.Errorf("kind %d %s: row in kinds %t, sample %t", k, name, Kinds[k].Decode != nil, sampled[k])
		}
	}
}
