package restpage

// A Field holds a value in one of the engine's exported types without adding to its API. The type embeds it
// under an unexported alias.
type Field[T any] struct{ value T }

func (f *Field[T]) field() *T { return &f.value } //nolint:unused // Of and With call it through a generic interface

// Of returns the value of the Field that x embeds.
func Of[T any](x interface{ field() *T }) *T { return x.field() }

// Value is Of for the package that declares the alias. It does not move its argument to the heap.
func Value[T any](f *Field[T]) *T { return &f.value }

// With sets the value of the Field that x embeds, and returns x.
func With[T any, X interface{ field() *T }](x X, value T) X {
	*x.field() = value
	return x
}
