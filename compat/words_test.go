package compat

import (
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/command"
)

// spellings are the words of a command: with what it needs alone, and with each argument that may be left out. Those in upper case are
// its own, others stand for values.
func spellings(s *command.Spec) (all [][]string) {
	spell := func(with int, choice string) {
		words := strings.Split(strings.ToUpper(s.Name), "|")
		for i, part := range s.Syntax {
			switch {
			case i == with:
				part = choice
			case part[0] == '[':
				continue
			default:
				part, _, _ = strings.Cut(part, "|")
			}
			words = append(words, strings.Fields(strings.TrimSuffix(part, "..."))...)
		}
		all = append(all, words)
	}
	spell(-1, "")
	for i, part := range s.Syntax {
		if part[0] == '[' {
			for choice := range strings.SplitSeq(strings.Trim(part, "[]"), "|") {
				spell(i, choice)
			}
		}
	}
	return all
}

// TestForeignLetters: ſ is no s and the Kelvin sign no k, in none of a command's words. If one place took them for that and another did
// not, a command would reach keys that the access rules have not seen.
func TestForeignLetters(t *testing.T) {
	_, addr := nodeServer(t)
	admin, guest := dial(t, addr), dial(t, addr)
	admin.want("XADD payments 1-1 f v", "$3|1-1")
	admin.want("XGROUP CREATE payments 1 0", "+OK")
	admin.want("ACL SETUSER guest on nopass ~mine:* +@all", "+OK")
	guest.want("AUTH guest x", "+OK")
	foreign := strings.NewReplacer("S", "\u017f", "K", "\u212a")
	try := func(s *command.Spec) {
		for _, words := range spellings(s) {
			args, raw := slices.Clone(words), make([][]byte, len(words))
			for i, w := range words {
				switch w {
				case "key", "newkey", "source", "destination":
					args[i] = "payments"
				default:
					if w != strings.ToUpper(w) {
						args[i] = "1"
					}
				}
				raw[i] = []byte(args[i])
			}
			keys := s.Keys(nil, raw)
			hasKeys := len(keys) > 0 && keys[0].Flags != "not_key" // the channels of shards
			if hasKeys && s.Arguments(len(args)) {
				if got := guest.do(args...); !strings.HasPrefix(got, "-NOPERM") {
					t.Errorf("%q: %s", args, got)
				}
			}
			for i, w := range args {
				if changed := foreign.Replace(w); changed != w && (hasKeys || i <= strings.Count(s.Name, "|")) {
					odd := slices.Clone(args)
					odd[i] = changed
					if got := guest.do(odd...); !strings.HasPrefix(got, "-") {
						t.Errorf("%q: %s", odd, got)
					}
				}
			}
		}
	}
	for _, s := range command.Specs() {
		try(s)
		for _, sub := range s.Subcommands {
			try(sub)
		}
	}
	// To an upstream, as to C, a word ends at a zero byte.
	guest.wantLarge("STREAMS with a zero byte", guest.do("XREAD", "STREAMS\x00", "payments", "0"), "-NOPERM No permissions to access a key")
}
