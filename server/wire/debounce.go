package wire

// Headers that debounce a delayed message.
const (
	// HeaderDebounceKey makes the message replace the one of its topic, deployment and debounce key that is not due yet.
	HeaderDebounceKey = "Tercet-Debounce-Key"
	// HeaderDebounceMaxWait bounds the due time, in seconds from the first message of a series of replacements.
	HeaderDebounceMaxWait = "Tercet-Debounce-Max-Wait-Seconds"
)
