package publish

// IdempotencyKeys yields the idempotency keys of the pending messages.
func (pb *Publisher) IdempotencyKeys(yield func([]byte) bool) {
	for i := range pb.options {
		if key := pb.options[i].key; len(key) > 0 && !yield(key) {
			return
		}
	}
}
