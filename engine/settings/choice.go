package settings

import (
	"encoding/json"

	"tercet.dev/tercet/engine/feature"
)

// A Choice is a boolean setting that can also be unset. In JSON it is true, false or null.
type Choice uint8

// The states of a Choice.
const (
	Unset Choice = iota
	On
	Off
)

// Choose returns On or Off.
func Choose(on bool) Choice {
	if on {
		return On
	}
	return Off
}

// AtLevel returns the choice as a feature level stores it. Below level 10 there is no Off, and Unset means false.
func (c Choice) AtLevel(level uint32) Choice {
	if c == Off && level < feature.Level10 {
		return Unset
	}
	return c
}

// String implements fmt.Stringer.
func (c Choice) String() string { return [...]string{Unset: "unset", On: "true", Off: "false"}[c] }

// json returns true, false or nil.
func (c Choice) json() any {
	if c == Unset {
		return nil
	}
	return c == On
}

// MarshalJSON implements json.Marshaler.
func (c Choice) MarshalJSON() ([]byte, error) { return json.Marshal(c.json()) }

// UnmarshalJSON implements json.Unmarshaler. Null unsets the choice.
func (c *Choice) UnmarshalJSON(data []byte) error {
	var on *bool
	if err := json.Unmarshal(data, &on); err != nil {
		return err
	}
	*c = Unset
	if on != nil {
		*c = Choose(*on)
	}
	return nil
}

// MostOn is the Combine function of a Choice: On prevails, and then Unset.
func MostOn(a, b uint64) uint64 {
	if a == uint64(On) || b == uint64(On) {
		return uint64(On)
	}
	return min(a, b)
}
