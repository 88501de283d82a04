package main

import (
	"io"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

// TestSurface: what scripts and other programs hold on to is there under exactly these names. A line may be added here,
// never changed or taken away.
func TestSurface(t *testing.T) {
	root := newApp(nil, io.Discard, io.Discard, nil).root()
	for command, flags := range map[string]string{
		"dev": "data http-port peer-port valkey-port valkey-mode virtual-clock app vercel-json deployment-id cells",
		"server": "node-id zone data http peer valkey peers join durability zone-timeout region flush-allowed push-allow disk-reserve " +
			"wal-segment-size tls-cert tls-key tls-client-ca valkey-acl valkey-mode insecure config virtual-clock await-cell",
		"connect":          "context server nodes listen health ca cert key insecure",
		"send":             "jsonl durability server output",
		"receive":          "group ack exec wait max server output",
		"ack":              "server",
		"release":          "server",
		"extend":           "server",
		"peek":             "server",
		"tail":             "server",
		"cluster status":   "server output",
		"cluster add":      "server",
		"cluster remove":   "server",
		"cluster replace":  "server",
		"cluster recover":  "data force",
		"cluster transfer": "server",
		"cell add":         "server wait cell-token-file cell-ca cell-cert cell-key",
		"cell drain":       "server wait",
		"wal dump":         "data",
		"wal verify":       "data",
		"bench publish":    "via publishers size",
		"message show":     "server",
		"token create":     "value-file",
		"token list":       "server",
		"token revoke":     "server",
		"user set":         "password-file server output",
		"user list":        "server output",
		"user show":        "server output",
		"user delete":      "server",
		"version":          "output",
	} {
		cmd, rest, err := root.Find(strings.Fields(command))
		if err != nil || len(rest) > 0 || cmd.CommandPath() != "tercet "+command {
			t.Errorf("tercet %s: %v", command, err)
			continue
		}
		for flag := range strings.FieldsSeq(flags) {
			if cmd.Flag(flag) == nil {
				t.Errorf("tercet %s has no flag --%s", command, flag)
			}
		}
	}
	for name, code := range map[string][2]int{
		"failure": {cli.ExitFailure, 1}, "usage": {cli.ExitUsage, 2}, "not found": {cli.ExitNotFound, 3}, "precondition": {cli.ExitPrecondition, 4},
		"unavailable": {cli.ExitUnavailable, 5}, "outcome unknown": {cli.ExitOutcomeUnknown, 6},
	} {
		if code[0] != code[1] {
			t.Errorf("the exit code of %s is %d, want %d", name, code[0], code[1])
		}
	}
}
