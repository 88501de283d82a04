package memory

import "tercet.dev/tercet/internal/node/budget"

// grow raises the reply's grant to n bytes.
func (m *Client) grow(held *int64, n int64) error {
	if *held == 0 {
		return nil // it is not large, and Release would skip it
	}
	return budget.Reserve(&m.reply, max(n, m.reply.Bytes()))
}

// ReserveEncoding follows Reserve, and keeps the memory for encoding stream entries of that size until Release.
func (m *Client) ReserveEncoding(held *int64, size int64) error {
	return m.grow(held, budget.EncodingBytes(size))
}

// TakeOver follows ReserveUnknown, and keeps n bytes until Release that the engine was granted for encoding its answer.
func (m *Client) TakeOver(n int64) { m.reply.Set(n) }

// ReleaseInput says that the current command has been copied, or has ended.
func (m *Client) ReleaseInput() { m.input.Release() }
