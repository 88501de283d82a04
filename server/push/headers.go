package push

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"tercet.dev/tercet/server/internal/request"
)

// customHeadersBytesMax limits the names and values of a subscription's headers together.
const customHeadersBytesMax = 4 << 10

// reservedHeader matches the lower-case names that belong to a push or to its connection.
var reservedHeader = regexp.MustCompile(`^(ce|webhook|tercet|x-vercel-queue|content)-|` +
	`^(host|user-agent|accept-encoding|connection|proxy-connection|keep-alive|transfer-encoding|te|trailer|upgrade|expect)$`)

// setHeaders validates and stores the headers to send with each push. Its errors quote no value, nor an invalid name, which may contain one.
func (s *Subscription) setHeaders(given map[string]string) error {
	s.Headers = map[string]string{}
	size := 0
	for _, written := range slices.Sorted(maps.Keys(given)) {
		name, value := strings.ToLower(written), strings.TrimSpace(given[written])
		size += len(name) + len(value)
		switch {
		case size > customHeadersBytesMax:
			return fmt.Errorf("the names and values exceed %d bytes", customHeadersBytesMax)
		case name == "" || !request.ValidToken(written):
			return errors.New("a name is not valid in HTTP; write it without spaces or a colon, as in x-api-key")
		case reservedHeader.MatchString(name):
			return fmt.Errorf("%s is reserved for the push itself", name)
		case name == "authorization" && s.BearerToken != "":
			return errors.New("authorization is also set by bearerToken; remove one of them")
		case s.Headers[name] != "":
			return fmt.Errorf("%s is given twice", name)
		case value == "" || !visible(value):
			return fmt.Errorf("the value of %s must be one line of printable ASCII, and not empty", name)
		}
		s.Headers[name] = value
	}
	return nil
}

// hiddenBytesMin is the length from which a header's value is hidden. A shorter one, such as 1 or true, would match unrelated text.
const hiddenBytesMin = 8

// hideHeaders removes the headers' values from an endpoint's error, which may echo the request.
func (s *target) hideHeaders(text string) string {
	const hidden = "(hidden)"
	var secrets []string
	for _, value := range s.Headers { // the secret of "Bearer x" or "name=x" is a part
		for _, part := range append(strings.FieldsFunc(value, func(r rune) bool { return strings.ContainsRune(" =;", r) }), value) {
			secrets = append(secrets, part, url.QueryEscape(part))
		}
	}
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	for _, value := range secrets {
		if len(value) < hiddenBytesMin {
			continue
		}
		text = strings.ReplaceAll(text, value, hidden)
		for n := min(len(value), len(text)); n >= hiddenBytesMin; n-- { // clean may have cut it short
			text = strings.Replace(text, value[:n]+"…", hidden+"…", 1)
		}
	}
	return text
}
