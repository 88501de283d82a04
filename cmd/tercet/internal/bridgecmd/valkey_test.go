package bridgecmd

import (
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/sys/freeport"
)

func TestValkeyCopyRefusals(t *testing.T) {
	closed, err := freeport.Address()
	if err != nil {
		t.Fatal(err)
	}
	for flags, want := range map[string]int{
		"--from HOST":             cli.ExitUsage,
		"--from HOST --to HOST/3": cli.ExitUsage,
		"--from HOST --to HOST --verify-only --delete":  cli.ExitUsage,
		"--from HOST --to HOST --follow --replace":      cli.ExitUsage,
		"--from HOST --to HOST --follow --verify-only":  cli.ExitUsage,
		"--from redis://:secret@HOST/2 --to HOST/3":     cli.ExitUnavailable,
		"--from redis://:secret@HOST --to redis://HOST": cli.ExitUnavailable,
	} {
		code, _, stderr := invoke("", strings.Fields("valkey copy --upstream-mode single "+strings.ReplaceAll(flags, "HOST", closed))...)
		if code != want || strings.Contains(stderr, "secret") {
			t.Errorf("%s: exit code %d, want %d: %s", flags, code, want, stderr)
		}
	}
}
