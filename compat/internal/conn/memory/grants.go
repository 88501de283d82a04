package memory

import "tercet.dev/tercet/internal/budget"

// grow raises the reply's grant to c.
func (m *Client) grow(held *int64, c budget.Cost) error {
	if *held == 0 {
		return nil // it is not large, and Release would skip it
	}
	return m.reply.Reserve(max(c, m.reply.Cost()))
}

// ReserveEncoding follows Reserve, and keeps the memory for encoding stream entries of that size until Release.
func (m *Client) ReserveEncoding(held *int64, size int64) error {
	return m.grow(held, budget.Entries(size))
}

// TakeOver follows ReserveUnknown, and keeps until Release what the engine was granted for encoding its answer.
func (m *Client) TakeOver(c budget.Cost) { m.reply.Set(c) }

// ReleaseInput says that the current command has been copied, or has ended.
func (m *Client) ReleaseInput() { m.input.Release() }
