// Package debounce names the message headers that debounce a delayed message, and filters them.
//
// No delivery has them: a consumer that published the message again with its debounce key would replace a newer one.
package debounce

import "slices"

// The headers, as a message stores them.
const (
	HeaderKey     = "tercet-debounce-key"
	HeaderMaxWait = "tercet-debounce-max-wait-seconds"
)

// header is the underlying type of proto.Header.
type header = struct{ Name, Value string }

// IsHeader reports whether name is that of a debounce header.
func IsHeader(name string) bool { return name == HeaderKey || name == HeaderMaxWait }

func matches[H ~header](h H) bool { return IsHeader(header(h).Name) }

// In reports whether headers has a debounce header.
func In[H ~header](headers []H) bool {
	for _, h := range headers {
		if matches(h) {
			return true
		}
	}
	return false
}

// Strip returns the other headers, and leaves its argument unchanged.
func Strip[H ~header](headers []H) []H {
	if !In(headers) {
		return headers
	}
	return slices.DeleteFunc(slices.Clone(headers), matches)
}
