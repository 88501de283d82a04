package deadletter

import (
	"cmp"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire"
)

// notCopied has the prefixes of the headers that a notice must not inherit. The protocol's would order, coalesce or
// debounce it, and content-encoding and the like describe another body than the notice's.
var notCopied = []string{"tercet-", "vqs-", "content-"}

const (
	// headersBytesMax is the size above which a push leaves out all of a message's application headers.
	headersBytesMax = 8 << 10
	// headerOverhead covers the prefix and the separators that a push adds to each header.
	headerOverhead = 32
)

func headerSize(h proto.Header) int { return len(h.Name) + len(h.Value) + headerOverhead }

// noticeHeaders returns the header that marks a notice, and then the dead letter's application headers in their order.
// If they do not all fit, it drops the largest first, so that one large header does not displace a tenant or a trace.
func noticeHeaders(messageID string, original []proto.Header) []proto.Header {
	var copied []int
	for i, h := range original {
		name := strings.ToLower(h.Name) // a Valkey client chooses the case
		if !slices.ContainsFunc(notCopied, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
			copied = append(copied, i)
		}
	}
	slices.SortStableFunc(copied, func(a, b int) int {
		return cmp.Compare(headerSize(original[a]), headerSize(original[b]))
	})

	headers := []proto.Header{{Name: wire.HeaderDeadLetter, Value: messageID}}
	size := headerSize(headers[0])
	for n, i := range copied {
		size += headerSize(original[i])
		if size > headersBytesMax {
			copied = copied[:n]
			break
		}
	}
	slices.Sort(copied)
	for _, i := range copied {
		headers = append(headers, original[i])
	}
	return headers
}
