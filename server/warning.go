package server

import (
	"strings"

	"tercet.dev/tercet/server/wire"
)

// warn adds a text to the warning header, once. The header has one value, because clients read only the first.
func (x *exchange) warn(text string) {
	h := x.W.Header()
	switch earlier := h.Get(wire.HeaderWarning); {
	case earlier == "":
		h.Set(wire.HeaderWarning, text)
	case !strings.Contains(earlier, text):
		h.Set(wire.HeaderWarning, earlier+"; "+text)
	}
}
