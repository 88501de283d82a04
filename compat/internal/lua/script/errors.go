package script

import (
	"fmt"
	"regexp"
	"strings"

	lua "github.com/yuin/gopher-lua"

	"tercet.dev/tercet/engine/kv"
)

// raise throws a value that pcall can catch. It does not return.
func (c call) raise(value lua.LValue) {
	c.raising = true
	c.Error(value, 0)
}

// fail raises a message, prefixed with the position of the calling Lua code.
func (c call) fail(format string, args ...any) {
	c.raiseAt(1, fmt.Sprintf(format, args...))
}

func (c call) raiseAt(level int, message string) {
	if at := position(c.LState, level); at != "" {
		message = c.join([]string{at, ": ", message})
	}
	c.raise(lua.LString(message))
}

// position returns "source:line" for a level of the call stack, or "" if no Lua function runs there.
func position(L *lua.LState, level int) string {
	frame, ok := L.GetStack(level)
	if !ok {
		return ""
	}
	if _, err := L.GetInfo("Sl", frame, lua.LNil); err != nil || frame.CurrentLine <= 0 {
		return ""
	}
	return fmt.Sprintf("%s:%d", frame.Source, frame.CurrentLine)
}

// onError is called by gopher-lua with the error value on top of the stack.
func onError(L *lua.LState) {
	m := L.Context().(*machine)
	value := L.Get(-1)
	if text, ok := value.(lua.LString); ok && !m.raising {
		value = lua.LString(reword(string(text)))
	}
	m.raising = false
	if m.pcalls == 0 {
		m.errorAt = position(L, 0)
		if m.errorAt == "" {
			m.errorAt = position(L, 1)
		}
	}
	unwind(value)
}

// rewordings turn gopher-lua's messages into those of Lua 5.1, less the name of the variable.
var rewordings = []struct {
	from *regexp.Regexp
	to   string
}{
	{regexp.MustCompile(`(?s)attempt to index a non-table object\((\w+)\).*`), "attempt to index a $1 value"},
	{regexp.MustCompile(`cannot perform \w+ operation between (?:number and (\w+)|(\w+) and \w+)`), "attempt to perform arithmetic on a $1$2 value"},
	{regexp.MustCompile(`__unm undefined`), "attempt to perform arithmetic on a non-number value"},
	{regexp.MustCompile(`attempt to call a non-function object`), "attempt to call a non-function value"},
	{regexp.MustCompile(`compare (?:(table) with table|(nil) with nil|(boolean) with boolean|(function) with function)`), "compare two $1$2$3$4 values"},
	{regexp.MustCompile(`registry overflow`), "stack overflow"},
}

func reword(message string) string {
	// A message may quote a key of any length.
	message = strings.Clone(strings.TrimSpace(message[:min(len(message), 256)]))
	for _, r := range rewordings {
		if r.from.MatchString(message) {
			return r.from.ReplaceAllString(message, r.to)
		}
	}
	return message
}

// errorBytesMax bounds the message in the reply to a failed script.
const errorBytesMax = 64 << 10

func (m *machine) errorReply(value lua.LValue) kv.Value {
	prefix, text := "ERR ", "unknown error"
	if t, ok := value.(*lua.LTable); ok {
		if s, ok := toString(t.RawGetString("err")); ok {
			prefix, text = "", s
		}
	} else if s, ok := toString(value); ok {
		text = s
	} else if value == lua.LNil || value.Type() == lua.LTBool {
		text = value.String()
	}
	text = prefix + text[:min(len(text), errorBytesMax)]
	switch {
	case m.errorAt == "" || m.loading:
	case m.script.Library != "":
		text += " script: " + m.req.Function + ", on @" + m.errorAt + "."
	default:
		text += " script: " + m.script.SHA + ", on @" + m.errorAt + "."
	}
	return kv.Error(oneLine(text))
}
