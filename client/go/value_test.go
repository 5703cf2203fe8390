package kvnode

// The conversion of Go's types. The system test client_faults compares the values of all clients.

import (
	"encoding/json"
	"fmt"
	"math"
	"math/big"
	"math/rand"
	"net"
	"reflect"
	"strings"
	"testing"
	"testing/quick"

	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

type (
	digest        []byte
	printedDigest []byte
	label         string
	document      map[string]any
	record        struct {
		Name   label
		Sum    digest
		Photo  *[]byte
		Count  uint64
		Ratio  float32
		Parts  [][]byte
		ByName map[string]digest
		Fixed  [4]byte
	}
)

func (d printedDigest) String() string { return fmt.Sprintf("%x", []byte(d)) }

func stored(value any) any { return decode(must(encode(value))) }

// readBack reads what was stored into a variable of the value's own type.
func readBack(stored, value any) any {
	target := reflect.New(reflect.TypeOf(value))
	ok(Entry{Value: stored}.Decode(target.Interface()))
	return target.Elem().Interface()
}

func TestRandomValuesOfEveryTypeReadBackAsTheyWereWritten(t *testing.T) {
	random := rand.New(rand.NewSource(1))
	for _, example := range []any{
		false, int8(0), 0, uint64(0), float32(0), 0.0, "", label(""), []byte{}, digest{}, printedDigest{}, [4]byte{},
		[]digest{}, map[string][]byte{}, map[int]float64{}, record{},
	} {
		for i := 0; i < 200; i++ {
			value, _ := quick.Value(reflect.TypeOf(example), random)
			pointer := reflect.New(value.Type())
			pointer.Elem().Set(value)
			equal(t, readBack(stored(value.Interface()), example), value.Interface())
			equal(t, readBack(stored(pointer.Interface()), example), value.Interface())
			equal(t, readBack(stored(pointer.Interface()), pointer.Interface()), pointer.Interface())
		}
	}
}

func TestANameOrAPointerDoesNotChangeHowAValueIsStored(t *testing.T) {
	hello := []byte("hello")
	list, object := []any{hello, 1.0}, map[string]any{"sum": hello, "one": 1.0}
	for _, pair := range [][2]any{
		{digest(hello), hello}, {printedDigest(hello), hello}, {&hello, hello}, {&list, list}, {&object, object},
		{document{"sum": digest(hello), "one": 1.0}, object}, {*powerOfTwo(70), powerOfTwo(70)},
		{digest(nil), nil}, {(*[]byte)(nil), nil}, {document(nil), nil},
		// These types choose their own form.
		{net.IPv4(10, 0, 0, 1), "10.0.0.1"}, {json.RawMessage(`["\ufffd"]`), []any{"\ufffd"}},
	} {
		equal(t, stored(pair[0]), pair[1])
	}
	deep := Encoded(must(appendChild([]byte{storedList}, nested(depthMax), -1)))
	equal(t, stored(&deep), deep)
	equal(t, math.Signbit(stored([]float64{math.Copysign(0, -1)}).([]any)[0].(float64)), true)
	equal(t, readBack(stored(*big.NewInt(7)), new(big.Int)), big.NewInt(7))
}

func TestTextThatIsNotUTF8IsRefusedInsteadOfReplaced(t *testing.T) {
	type hidden struct {
		Shown   string
		Skipped string `json:"-"`
		private string
	}
	for _, value := range []any{
		label("\xff"), &record{Name: "\xff"}, []string{"\xff"}, map[string]int{"\xff": 1},
		[]any{"\xff"}, map[string]any{"\xff": 1},
	} {
		fails(t, errorOf(encode(value)), codeValueMalformed, ErrNotApplied)
	}
	equal(t, stored(hidden{`\ufffd` + "\ufffd", "\xff", "\xff"}), map[string]any{"Shown": `\ufffd` + "\ufffd"})
}

func TestBytesThatWereStoredAsBase64StillRead(t *testing.T) {
	hello := []byte("hello")
	equal(t, readBack("aGVsbG8=", printedDigest{}), printedDigest(hello))
	equal(t, readBack("aGVsbG8=", &hello), &hello)
	equal(t, readBack(map[string]any{"Sum": "aGVsbG8="}, record{}), record{Sum: hello})
	// Nothing tells this from a string that a program has stored as such.
	equal(t, readBack("aGVsbG8=", digest{}), digest("aGVsbG8="))
}

func TestAParameterMatchesTheFieldOfAStructThatHasItsType(t *testing.T) {
	kv, key := sharedClient(t), t.Name()
	must(kv.Put(ctx, key, record{Sum: digest("hello")}))
	query := Query{Prefix: key, Where: "Sum == $sum", Params: map[string]any{"sum": digest("hello")}, KeysOnly: true}
	equal(t, len(listed(kv, query)), 1)
}

func TestTheClientEncodesADocumentAsANodeDoes(t *testing.T) {
	kv, key := sharedClient(t), t.Name()
	numbers := []any{1.5, math.Inf(-1), powerOfTwo(63), powerOfTwo(70), new(big.Int).Neg(powerOfTwo(71))}
	for shift := 0; shift < 63; shift++ {
		n := int64(1) << shift
		numbers = append(numbers, n, n-1, -n, -n-1)
	}
	long := []any{strings.Repeat("é", 100), make([]byte, 20_000)}
	document := map[string]any{"numbers": numbers, "long": long, "": []any{nil, true, false, []any{}, map[string]any{}}}
	stub := pb.NewKvClient(kv.Conn())
	must(stub.Put(ctx, &pb.PutRequest{Key: key, Value: treeOf(document)}))
	equal(t, valueOf(kv.KeySpace, key), document)
	must(kv.CompareAndSwap(ctx, key, document, []any{math.NaN()}))
	must(kv.Put(ctx, key, document))
	// A program's own calls get trees.
	object := must(stub.Get(ctx, &pb.GetRequest{Key: key})).Value.GetObjectValue()
	equal(t, proto.Equal(object.GetFields()["long"], treeOf(long)), true)
}
