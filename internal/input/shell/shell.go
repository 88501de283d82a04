// Package shell builds the command lines that Tercet prints, so that they can be pasted into a POSIX shell
// whatever the paths and names in them.
package shell

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// An equals sign is plain only in a flag: elsewhere it can make an assignment.
var plain = regexp.MustCompile(`^(?:[\w./:,@+-]+|-[\w./:,@+=-]+)$`)

// Word returns s as one word, quoted if necessary. Characters that a terminal would interpret or hide are escaped
// in $'…'. A shell that predates that form reads a wrong word, but still only one.
func Word(s string) string {
	if plain.MatchString(s) && !strings.HasSuffix(s, ",") { // in a sentence, that comma would end the command
		return s
	}
	if utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	word := []byte("$'")
	for _, b := range []byte(s) {
		if b < ' ' || b > '~' || b == '\'' || b == '\\' {
			word = fmt.Appendf(word, `\%03o`, b)
		} else {
			word = append(word, b)
		}
	}
	return string(word) + "'"
}

// Line joins words into a command line.
func Line(words ...string) string {
	quoted := make([]string, len(words))
	for i, word := range words {
		quoted[i] = Word(word)
	}
	return strings.Join(quoted, " ")
}

// Command replaces each word "%s" of a template with the next value. The template has its operands before its flags:
//
//	Command("tercet ack %s %s --group %s", topic, receipt, group)
//
// If an operand would be taken for a flag, the operands move behind "--".
func Command(template string, values ...string) string {
	var name, operands, flags []string
	dashed := false
	for word := range strings.FieldsSeq(template) {
		isFlag := flags != nil || strings.HasPrefix(word, "-")
		isValue := word == "%s" && len(values) > 0
		if isValue {
			dashed = dashed || !isFlag && strings.HasPrefix(values[0], "-")
			word, values = Word(values[0]), values[1:]
		}
		switch {
		case isFlag:
			flags = append(flags, word)
		case isValue || operands != nil:
			operands = append(operands, word)
		default:
			name = append(name, word)
		}
	}
	if dashed {
		return strings.Join(slices.Concat(name, flags, []string{"--"}, operands), " ")
	}
	return strings.Join(slices.Concat(name, operands, flags), " ")
}

// Code is Command between backticks, for use in a sentence.
func Code(template string, values ...string) string { return "`" + Command(template, values...) + "`" }
