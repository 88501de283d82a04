// Package script compiles and runs the Lua 5.1 scripts of EVAL and FCALL, with Valkey's libraries, conversions and error texts.
// A script reaches the data only through a callback, and runs within fixed limits. See DESIGN.md.
package script

import (
	"bytes"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	lua "github.com/yuin/gopher-lua"

	"tercet.dev/tercet/internal/limits"
)

// Flags are the flags of a shebang line, such as "#!lua flags=no-writes".
type Flags uint8

// The flags that Valkey defines.
const (
	NoWrites Flags = 1 << iota
	AllowOOM
	AllowStale
	NoCluster
	AllowCrossSlotKeys
)

// flagNames is in the order of the bits, which are stored with libraries.
var flagNames = []string{"no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"}

// flagNamed returns a flag, or 0.
func flagNamed(name string) Flags {
	if i := slices.Index(flagNames, name); i >= 0 {
		return 1 << i
	}
	return 0
}

// Names returns the names of the flags that are set.
func (f Flags) Names() []string {
	return slices.DeleteFunc(slices.Clone(flagNames), func(name string) bool { return f&flagNamed(name) == 0 })
}

// Script is a compiled script. Any number of VMs may run it at once.
type Script struct {
	// SHA is the SHA-1 of the source in lower-case hexadecimal.
	SHA string
	// Shebang reports whether the source begins with "#!". A script without one has no Flags.
	Shebang bool
	Flags   Flags
	// Library is the name of a library of functions, and empty for a script.
	Library string

	// If hoisted is set, main is a prologue that returns the function to run. body caches that function.
	main    *lua.FunctionProto
	hoisted bool
	body    atomic.Pointer[lua.LFunction]
	// Only a library has these: the length of its source, and usage.unstable.
	sourceBytes int
	unstable    map[string]bool
}

// SHA returns the name of a script in EVALSHA.
func SHA(source []byte) string {
	sum := sha1.Sum(source)
	return hex.EncodeToString(sum[:])
}

// Compile compiles a script and keeps no reference to source. The text of an error is the reply for the client, ERR included.
func Compile(source []byte) (*Script, error) {
	if len(source) > limits.ScriptBytesMax {
		return nil, fmt.Errorf("ERR script of %d bytes exceeds the limit of %d bytes", len(source), limits.ScriptBytesMax)
	}
	s := &Script{SHA: SHA(source), Shebang: bytes.HasPrefix(source, []byte("#!"))}
	var err error
	if s.Shebang {
		end := bytes.IndexByte(source, '\n')
		if end < 0 {
			return nil, errors.New("ERR Invalid script shebang")
		}
		if s.Flags, err = parseShebang(string(source[:end])); err != nil {
			return nil, err
		}
		source = source[end:] // The newline stays, so that line numbers count the shebang.
	}
	if s.main, err = compile(string(source), "user_script", s.hoist); err != nil {
		return nil, fmt.Errorf("ERR Error compiling script (new function): %s", oneLine(err.Error()))
	}
	return s, nil
}

func parseShebang(line string) (Flags, error) {
	words := strings.Fields(line)
	if engine := words[0][len("#!"):]; !strings.EqualFold(engine, "lua") {
		return 0, fmt.Errorf("ERR Could not find scripting engine '%s'", engine)
	}
	var flags Flags
	for _, word := range words[1:] {
		list, ok := strings.CutPrefix(word, "flags=")
		if !ok {
			return 0, fmt.Errorf("ERR Unknown lua shebang option: %s", word)
		}
		if list == "" {
			continue
		}
		for name := range strings.SplitSeq(list, ",") {
			if flagNamed(name) == 0 {
				return 0, fmt.Errorf("ERR Unexpected flag in script shebang: %s", name)
			}
			flags |= flagNamed(name)
		}
	}
	return flags, nil
}

// oneLine makes text safe for a status or error reply, which ends at the first newline.
var oneLine = strings.NewReplacer("\r", " ", "\n", " ").Replace
