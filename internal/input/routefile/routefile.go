// Package routefile converts between the file of a route and the name of its consumer group.
package routefile

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
)

// Group returns the group that Vercel derives from a function's file: letters, digits and - stay, _
// doubles, / is _S, . is _D, and anything else its code in hexadecimal.
func Group(file string) string {
	var b strings.Builder
	for _, r := range file {
		switch {
		case r == '_':
			b.WriteString("__")
		case r == '/':
			b.WriteString("_S")
		case r == '.':
			b.WriteString("_D")
		case r >= 'a' && r <= 'z', r >= 'A' && r <= 'Z', r >= '0' && r <= '9', r == '-':
			b.WriteRune(r)
		default:
			// Characters beyond 16 bits count by the first half of their pair, as in JavaScript.
			if r > 0xffff {
				r, _ = utf16.EncodeRune(r)
			}
			fmt.Fprintf(&b, "_%02X", r)
		}
	}
	return b.String()
}

var (
	sourceFile = regexp.MustCompile(`^\PC+\.([jt]sx?|[cm][jt]s)$`)
	escape     = regexp.MustCompile(`_([_SD]|[0-9A-F]{2})`)
	escaped    = map[string]string{"__": "_", "_S": "/", "_D": "."}
)

// Is reports whether a name has the form of a route's file.
func Is(name string) bool { return sourceFile.MatchString(name) }

// Label returns the name under which a group is shown: the file that Group maps to it, or else its own name.
func Label(group string) string {
	file := escape.ReplaceAllStringFunc(group, func(code string) string {
		if text, ok := escaped[code]; ok {
			return text
		}
		n, _ := strconv.ParseUint(code[1:], 16, 8) // the pattern has checked it
		return string(rune(n))
	})
	if Is(file) && Group(file) == group {
		return file
	}
	return group
}

var plainYAML = regexp.MustCompile(`^\w[\w./()-]*$`)

// KeepGroups returns the line of a manifest that gives the route of one group another group.
func KeepGroups(group, kept string) string {
	scalar := func(group string) string {
		label := Label(group)
		if plainYAML.MatchString(label) {
			return label
		}
		return strconv.Quote(label)
	}
	return fmt.Sprintf("keepGroups: {%s: %s}", scalar(group), scalar(kept))
}
