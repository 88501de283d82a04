package topic

// sizeSamples is the number of entries from which EstimateBytes extrapolates.
const sizeSamples = 64

// EstimateBytes returns about the size of the entries that exist at now. The result is the same on every replica.
func (ts *Set) EstimateBytes(t *Topic, now int64) (int, error) {
	var bytes, samples, stride uint64
	for off := t.first; off < t.next; off += stride {
		b, i, err := ts.FirstLive(t, nil, off, now, false)
		if err != nil {
			return 0, err
		}
		if b == nil {
			break
		}
		off = b.Base + uint64(i)
		if samples == 0 {
			stride = 1 + (t.next-off-1)/sizeSamples
		}
		bytes, samples = bytes+b.SizeOf(i), samples+1
	}
	n, err := ts.Length(t, now)
	return int(n * bytes / max(samples, 1)), err
}
