package request

import "tercet.dev/tercet/internal/limits"

// ParseDecimal parses an unsigned number of 1 to 18 digits, with no sign, space or exponent.
func ParseDecimal(s string) (v int64, ok bool) {
	if len(s) == 0 || len(s) > 18 {
		return 0, false
	}
	for i := 0; i < len(s); i++ {
		c := s[i] - '0'
		if c > 9 {
			return 0, false
		}
		v = v*10 + int64(c)
	}
	return v, true
}

type byteSet [256]bool

func alphanumeric(also string) (set byteSet) {
	for _, c := range "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789" + also {
		set[c] = true
	}
	return set
}

// spans reports whether s is not empty and consists only of bytes in the set.
func (set *byteSet) spans(s string) bool {
	for i := 0; i < len(s); i++ {
		if !set[s[i]] {
			return false
		}
	}
	return s != ""
}

var nameBytes, tokenBytes = alphanumeric("_-"), alphanumeric("!#$%&'*+-.^_`|~")

// ValidName reports whether s may name a topic, a consumer group or a deployment.
func ValidName(s string) bool { return len(s) <= limits.NameBytesMax && nameBytes.spans(s) }

// ValidToken reports whether s is an HTTP token (RFC 9110, 5.6.2), such as a header name or half of a media type.
func ValidToken(s string) bool { return tokenBytes.spans(s) }

// ValidValue reports whether s is a valid header value: it has no control characters except tabs.
func ValidValue(s string) bool {
	for i := 0; i < len(s); i++ {
		if c := s[i]; c < 0x20 && c != '\t' || c == 0x7f {
			return false
		}
	}
	return true
}

// ValidID reports whether s may be used as a request ID or publish ID.
func ValidID(s string) bool {
	if len(s) == 0 || len(s) > 128 {
		return false
	}
	for i := 0; i < len(s); i++ {
		if c := s[i]; c <= ' ' || c >= 0x7f || c == '"' || c == '\\' || c == '<' {
			return false
		}
	}
	return true
}
