// Package latin1 decodes HTTP header values. JavaScript's fetch and Python's http.client encode them as ISO 8859-1, and most
// other clients as UTF-8.
package latin1

import "unicode/utf8"

// ToUTF8 returns s if it is valid UTF-8, and otherwise decodes it as ISO 8859-1.
func ToUTF8(s string) string {
	if utf8.ValidString(s) {
		return s
	}
	text := make([]byte, 0, 2*len(s))
	for i := range len(s) {
		text = utf8.AppendRune(text, rune(s[i]))
	}
	return string(text)
}
