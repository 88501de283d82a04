package script

import "strings"

// gotoAlias replaces the name goto, which gopher-lua reserves, until the source is parsed.
var gotoAlias = "goto_" + operatorPrefix

func restoreName(name string) string {
	if name == gotoAlias {
		return "goto"
	}
	return name
}

// normalize respells the tokens of Lua 5.1 that gopher-lua's scanner refuses. Strings and line numbers stay as they are.
func normalize(source string) string {
	var out strings.Builder
	out.Grow(len(source))
	for source != "" {
		token := source[:tokenSize(source)]
		source = source[len(token):]
		switch {
		case token == "goto":
			token = gotoAlias
		case token == "\f" || token == "\v":
			token = " "
		case strings.HasPrefix(token, "--") && longBracketSize(token[2:]) == 0:
			token = " " // The scanner takes --[= for the start of a long comment.
		}
		out.WriteString(token)
	}
	return out.String()
}

// tokenSize returns the size of the comment, string or word at the start of s, or else 1.
func tokenSize(s string) int {
	n := 1
	switch c := s[0]; {
	case strings.HasPrefix(s, "--"):
		if long := longBracketSize(s[2:]); long > 0 {
			return 2 + long
		}
		for n < len(s) && s[n] != '\n' && s[n] != '\r' {
			n++
		}
	case c == '[':
		n = max(longBracketSize(s), 1)
	case c == '"' || c == '\'':
		for ; n < len(s) && s[n] != c; n++ {
			if s[n] == '\\' {
				n++
			}
		}
		n = min(n+1, len(s))
	case isWordByte(c):
		for n < len(s) && isWordByte(s[n]) {
			n++
		}
	}
	return n
}

func isWordByte(c byte) bool { return isLetter(c) || isDigit(c) || c == '_' }

// longBracketSize returns the size of the [==[…]==] at the start of s: 0 if there is none, and len(s) if it does not end.
func longBracketSize(s string) int {
	rest, ok := strings.CutPrefix(s, "[")
	if !ok {
		return 0
	}
	level := rest[:len(rest)-len(strings.TrimLeft(rest, "="))]
	body, ok := strings.CutPrefix(rest[len(level):], "[")
	if !ok {
		return 0
	}
	_, after, _ := strings.Cut(body, "]"+level+"]")
	return len(s) - len(after)
}
