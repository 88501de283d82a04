package bundle

import (
	"errors"
	"slices"
	"time"
)

// Changes are the backup settings that `tercet cluster change` has ever set, with their current values.
//
// Every later bundle carries them, so a host that has missed one bundle catches up with the next. A host applies each
// change once, so an edit that the user has made since stays.
type Changes struct {
	At        ChangeTimes `json:"at"`
	Keep      uint        `json:"keep,omitempty"`
	Recipient string      `json:"recipient,omitempty"`
	// OldRecipients are the public keys that Recipient replaces.
	OldRecipients []string `json:"oldRecipients,omitempty"`
	// Credentials is an AWS credentials file.
	Credentials string `json:"credentials,omitempty"`
}

// ChangeTimes says when each setting was last changed. The zero time means never.
type ChangeTimes struct {
	Keep        time.Time `json:"keep,omitzero"`
	Recipient   time.Time `json:"recipient,omitzero"`
	Credentials time.Time `json:"credentials,omitzero"`
}

// Since returns the changes that are newer than those that a host has applied. For the other settings it has no value, and
// the host's time, so a bundle from an old copy of the directory makes the host forget nothing.
func (c Changes) Since(applied ChangeTimes) Changes {
	if !c.At.Keep.After(applied.Keep) {
		c.Keep, c.At.Keep = 0, applied.Keep
	}
	if !c.At.Recipient.After(applied.Recipient) {
		c.Recipient, c.At.Recipient = "", applied.Recipient
	}
	if !c.At.Credentials.After(applied.Credentials) || c.Credentials == "" {
		c.Credentials, c.At.Credentials = "", applied.Credentials
	}
	return c
}

// Any reports whether a setting has a new value.
func (c Changes) Any() bool { return c.Keep != 0 || c.Recipient != "" || c.Credentials != "" }

func (c Changes) check() error {
	invalid := func(key string) bool { return !word.MatchString(key) }
	if invalid(c.Recipient) || slices.ContainsFunc(c.OldRecipients, invalid) {
		return errors.New("the backups' public key is invalid")
	}
	return nil
}
