// Package preview derives the prefix that keeps a branch's topics, schedules and source apart from
// production's. The helper that `tercet init` writes derives the same one, so its form never changes.
package preview

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Variable is the environment variable that names a preview.
const Variable = "TERCET_PREVIEW"

const (
	start = "preview__"
	// An escaped name neither contains the terminator nor ends with a part of it, so no prefix starts with another.
	terminator = "__"
	// escapedBytesMax leaves room for the topic in a name of 256 bytes.
	escapedBytesMax = 160
)

// Prefix returns a preview's prefix. Each byte of the name but letters, digits and - becomes _ and its hexadecimal code.
func Prefix(name string) (string, error) {
	if name == "" {
		return "", errors.New("the preview's name is empty; give it one, such as pr-12")
	}
	if !utf8.ValidString(name) || strings.ContainsFunc(name, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }) {
		return "", fmt.Errorf("the preview's name %.200q has white space or an unprintable character", name)
	}
	var escaped []byte
	for _, c := range []byte(name) {
		if c == '-' || '0' <= c && c <= '9' || 'A' <= c && c <= 'Z' || 'a' <= c && c <= 'z' {
			escaped = append(escaped, c)
		} else {
			escaped = fmt.Appendf(escaped, "_%02X", c)
		}
	}
	if len(escaped) > escapedBytesMax {
		return "", fmt.Errorf("the preview's name takes %d bytes when escaped, and the limit is %d", len(escaped), escapedBytesMax)
	}
	return start + string(escaped) + terminator, nil
}

// Of returns the name and prefix of the preview that a source or topic belongs to, or "" for none.
func Of(text string) (name, prefix string) {
	escaped, _, _ := strings.Cut(strings.TrimPrefix(text, start), terminator)
	name, _ = url.PathUnescape(strings.ReplaceAll(escaped, "_", "%")) // "" if it is invalid
	prefix, err := Prefix(name)
	if err != nil || !strings.HasPrefix(text, prefix) {
		return "", ""
	}
	return name, prefix
}

// Has reports whether a source or topic belongs to a preview.
func Has(text string) bool {
	_, prefix := Of(text)
	return prefix != ""
}

// A Use is the source and the topic or pattern of a subscription or schedule.
type Use struct{ Source, Topic string }

// MayOverlap reports whether u can match a topic of any preview.
func (u Use) MayOverlap() bool { return u.matchesBelow(start) }

func (u Use) matchesBelow(prefix string) bool {
	own, wild := strings.CutSuffix(u.Topic, "*")
	return strings.HasPrefix(own, prefix) || wild && strings.HasPrefix(prefix, own)
}

// intrudes reports whether source is a preview's, and u reaches its topics from outside. What has
// the prefix and no source was made for the preview by hand.
func (u Use) intrudes(source string) bool {
	_, prefix := Of(source)
	if prefix == "" || u.Source == source || u.Source == "" && strings.HasPrefix(u.Topic, prefix) {
		return false
	}
	return u.matchesBelow(prefix)
}

// CheckOverlap returns an error if adding u would let two applications share a preview's topics.
func (u Use) CheckOverlap(existing Use) error {
	name, _ := Of(u.Source)
	other, _ := Of(existing.Source)
	switch {
	case existing.intrudes(u.Source) && other == name:
		return fmt.Errorf("the source %q already has a preview named %q; add the application's name to %s", existing.Source, name, Variable)
	case existing.intrudes(u.Source):
		return fmt.Errorf("preview %q overlaps the topic %q of the source %q; give that a narrower pattern, or previews their own cluster",
			name, existing.Topic, existing.Source)
	case u.intrudes(existing.Source):
		return fmt.Errorf("the topic %q overlaps preview %q; use a narrower pattern, or first remove the preview with `tercet preview delete`",
			u.Topic, other)
	}
	return nil
}
