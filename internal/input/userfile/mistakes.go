package userfile

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"unicode"
)

// This file recognizes the mistakes that all formats share.

// Similar returns the one of known that key is most likely a misspelling of, or "".
func Similar(key string, known []string) string {
	plain := func(s string) []rune {
		return []rune(strings.ToLower(strings.NewReplacer("-", "", "_", "").Replace(s)))
	}
	typed := plain(key)
	similar, limit := "", min(len(typed)/4, 2)
	for _, k := range known {
		if name := plain(k); len(typed) <= len(name)+limit {
			if d := editDistance(typed, name); d <= limit {
				similar, limit = k, d-1
			}
		}
	}
	return similar
}

// editDistance counts the insertions, deletions, substitutions and swaps of neighbours that turn a into b.
func editDistance(a, b []rune) int {
	d := make([][]int, len(a)+1)
	for i := range d {
		d[i] = make([]int, len(b)+1)
		for j := range d[i] {
			switch {
			case i == 0 || j == 0:
				d[i][j] = i + j
			case a[i-1] == b[j-1]:
				d[i][j] = d[i-1][j-1]
			case i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]:
				d[i][j] = 1 + min(d[i-2][j-2], d[i-1][j], d[i][j-1])
			default:
				d[i][j] = 1 + min(d[i-1][j-1], d[i-1][j], d[i][j-1])
			}
		}
	}
	return d[len(a)][len(b)]
}

// variable matches ${NAME} and ${NAME:-default} anywhere, and $NAME, $(NAME), %NAME% and {{ name }} as the whole value.
var variable = regexp.MustCompile(`\$\{([A-Za-z_]\w*)(?::?[-?][^}]*)?\}|^\$([A-Z_][A-Z0-9_]*)$|^\$\(([A-Za-z_]\w*)\)$|^%([A-Z_][A-Z0-9_]*)%$|^\$?\{\{ *([\w.]+) *\}\}$`)

// Variable returns the name of a variable that value refers to in the syntax of a shell or a template, or "". Tercet expands
// none, so the value would be used literally.
func Variable(value string) string {
	if m := variable.FindStringSubmatch(value); m != nil {
		return cmp.Or(m[1:]...)
	}
	return ""
}

// invisible reports whether r looks like a space or like nothing, but is not white space to YAML or JSON.
func invisible(r rune) bool {
	return r > unicode.MaxASCII && unicode.IsSpace(r) || strings.ContainsRune("\u00ad\u200b\u200e\u200f\u2060\ufeff", r)
}

func typographicQuote(r rune) bool { return strings.ContainsRune("“”„‘’", r) }

// describeCharacter names a character that came from a web page or a word processor and says what to write instead. It returns
// "" for any other.
func describeCharacter(r rune) string {
	switch {
	case r == '\u00a0':
		return "a no-break space (U+00A0); replace it with a space"
	case r == '\ufeff':
		return "a byte order mark (U+FEFF) inside the file; delete it"
	case invisible(r) && unicode.IsSpace(r):
		return fmt.Sprintf("a Unicode space (%U); replace it with a space", r)
	case invisible(r):
		return fmt.Sprintf("an invisible character (%U); delete it", r)
	case typographicQuote(r):
		return fmt.Sprintf(`a typographic quote (%c); replace it with "`, r)
	}
	return ""
}

// ExpandHome replaces the ~ at the start of a path with $HOME, as a shell would. A path that exists as written is kept.
func ExpandHome(path string, getenv func(string) (string, bool)) string {
	home, _ := getenv("HOME")
	if home == "" || path != "~" && !strings.HasPrefix(path, "~/") {
		return path
	}
	if _, err := os.Lstat(path); err == nil {
		return path
	}
	return filepath.Join(home, path[1:])
}
