//! JSON Schema's stored text, references and compatibility.

use milena_schema::Format::Json;
use milena_schema::{ParsedSchema, Policy};

use super::{assert_rejected, assert_verdicts, backward, parse, quoted, rows, valid};

fn schema(text: &str) -> ParsedSchema {
    let abbreviations = [
        ("INT", "{'type':'integer'}"),
        ("NUM", "{'type':'number'}"),
        ("STR", "{'type':'string'}"),
        ("CLOSED", "'additionalProperties':false"),
        ("V4", "'$schema':'http://json-schema.org/draft-04/schema#'"),
        ("V2020", "'$schema':'https://json-schema.org/draft/2020-12/schema'"),
        ("<", "'type':'object','properties':{"),
        (">", "}"),
    ];
    valid(Json, &abbreviations.iter().fold(text.to_owned(), |text, (short, long)| text.replace(short, long)))
}

#[test]
fn the_stored_text_keeps_order_and_digits_and_normalizing_sorts_keys() {
    let parsed = schema("{ 'z': [2, {'b': 1.50, 'a': 1e2}], 'required': ['b', 'a'] }");
    assert_eq!(parsed.text(), quoted("{'z':[2,{'b':1.50,'a':1E+2}],'required':['b','a']}"));
    assert_eq!(parsed.normalized(), quoted("{'required':['b','a'],'z':[2,{'a':1E+2,'b':1.50}]}"));
    let numbers = schema("{'x':[1e-6,0.00000010,-12.5e3,1.5e1,-0,-0.00,123456789012345678901234567890]}");
    assert_eq!(numbers.text(), quoted("{'x':[0.000001,1.0E-7,-1.25E+4,15,0,0.00,123456789012345678901234567890]}"));
}

#[test]
fn an_invalid_schema_is_rejected_with_the_cause() {
    for [text, cause] in rows(
        "{'type':'object', | line 1, column 18
         [] | object
         {'type':'record'} | type
         {'properties':{'a':{'type':'text'}}} | properties/a
         {'properties':[]} | properties
         {'maxLength':'3'} | maxLength
         {'multipleOf':0} | multipleOf
         {'type':'object','required':'a'} | required
         {'pattern':'('} | pattern
         {'$ref':'#/definitions/missing'} | #/definitions/missing
         {'$ref':'other.json'} | other.json",
    ) {
        assert_rejected(Json, text, cause);
    }
}

#[test]
fn a_reference_reads_no_file_and_no_url() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "{}").unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    for url in [format!("file://{}", file.path().display()), format!("http://{}/a", listener.local_addr().unwrap())] {
        assert_rejected(Json, &format!("{{'$ref':'{url}'}}"), "references");
        valid(Json, &format!("{{'$schema':'{url}'}}"));
    }
    assert!(listener.accept().is_err());
}

#[test]
fn loosening_a_keyword_passes_and_tightening_it_breaks() {
    for [keyword, tight, loose] in rows(
        "maxLength | 1 | 2
         minLength | 2 | 1
         maxItems | 1 | 2
         minItems | 2 | 1
         maxProperties | 1 | 2
         minProperties | 2 | 1
         maximum | 9007199254740992 | 9007199254740993
         minimum | -1 | -1.5
         exclusiveMaximum | 5 | 1e1
         exclusiveMinimum | 1 | 0
         multipleOf | 6 | 3
         multipleOf | 0.3 | 0.1
         uniqueItems | true | false
         enum | [1,{'a':1,'b':2}] | [{'b':2,'a':1},1.0,'1']
         required | ['a','b'] | ['b']
         dependencies | {'a':['b','c']} | {'a':['b']}
         dependencies | {'a':INT} | {'a':NUM}
         additionalProperties | false | true
         additionalProperties | INT | NUM
         items | INT | NUM
         contains | INT | NUM
         propertyNames | {'maxLength':1} | {'maxLength':2}
         not | NUM | INT
         type | 'integer' | 'number'
         type | 'string' | ['null','string']
         type | ['null','integer'] | ['number','string','null']",
    ) {
        let table = format!(
            "{{'{keyword}':{tight}}} | {{'{keyword}':{loose}}} | ok | {keyword}
             {{'{keyword}':{tight}}} | {{}} | ok | {keyword}"
        );
        assert_verdicts(&table, Policy::Strict, schema);
    }
}

#[test]
fn scalars_are_compared_by_keyword() {
    let table = "
        {'pattern':'a'} | {'pattern':'a?'} | pattern | pattern
        {'type':'string','pattern':'(?=a)'} | STR | ok | pattern
        {'const':1} | {'const':2} | const | const
        {'const':1} | {'enum':[1,2]} | ok | 2
        {'multipleOf':0.2} | {'multipleOf':0.3} | multipleOf | multipleOf
        {V4,'maximum':1,'exclusiveMaximum':true} | {V4,'maximum':1} | ok | exclusiveMaximum
        STR | {'type':'string','format':'email','title':'t','description':'d','default':'','x':1} | ok | ok
        STR | {'type':'string','maximum':1,'required':true} | ok | ok
        {'if':INT,'then':{'maximum':1}} | {'if':INT,'then':{'maximum':2}} | ok | #/then: maximum
        false | STR | ok | no value";
    assert_verdicts(table, Policy::Strict, schema);
}

#[test]
fn properties_and_items_depend_on_the_content_model() {
    let table = "
        {<'a':INT>} | {<'a':NUM>} | ok | #/properties/a: the type is number in the new schema and integer in the old
        {<>} | {<'a':INT>} | the property a is only in the new schema | ok
        {<>} | {<'a':{},'b':true,'c':{'title':'t'}>} | ok | ok
        {<>,CLOSED} | {<'a':INT>,CLOSED} | ok | the property a is only in the new schema
        {<>,CLOSED} | {<'a':false>,CLOSED} | ok | ok
        {<>,CLOSED} | {<'a':INT>,CLOSED,'required':['a']} | a is required | property a
        {<'a':{'default':1}>} | {<'a':{'default':1}>,'required':['a']} | ok | ok
        {<>,'additionalProperties':INT} | {<'a':NUM>,'additionalProperties':INT} | ok | #/properties/a: the type
        {<>,'patternProperties':{'^a':INT},CLOSED} | {<'ab':NUM>,'patternProperties':{'^a':INT},CLOSED} | ok | #/properties/ab
        {<>,'patternProperties':{'^a':INT}} | {<'ba':INT>,'patternProperties':{'^a':INT}} | property ba | ok
        {'patternProperties':{'^a':INT}} | {'patternProperties':{'^a':NUM}} | ok | #/patternProperties/^a
        {'items':[INT]} | {'items':[INT,STR]} | #/items/1 | ok
        {'items':[INT],'additionalItems':false} | {'items':[INT,STR],'additionalItems':false} | ok | #/items/1
        {'items':[STR],'additionalItems':INT} | {'items':[STR,NUM],'additionalItems':INT} | ok | #/items/1
        {V2020,'prefixItems':[INT],'items':false} | {V2020,'prefixItems':[INT,STR],'items':false} | ok | #/items/1
        {V2020,'dependentRequired':{'a':['b']}} | {V2020} | ok | dependencies";
    assert_verdicts(table, Policy::Strict, schema);
}

#[test]
fn the_lenient_policy_lets_optional_properties_come_and_go() {
    let table = "
        {<>} | {<'a':INT>} | ok | ok
        {<>,CLOSED} | {<'a':INT>,CLOSED} | ok | ok
        {<>,CLOSED} | {<'a':INT>,CLOSED,'required':['a']} | a is required | property a
        {<'a':INT>} | {<'a':STR>} | the type | the type";
    assert_verdicts(table, Policy::Lenient, schema);
}

#[test]
fn branches_pair_one_to_one() {
    let table = "
        {'oneOf':[INT,STR]} | {'oneOf':[STR,{<>},INT]} | ok | branch 1 of the new schema
        {'oneOf':[INT,STR]} | {'anyOf':[INT,STR]} | ok | anyOf in the new schema and oneOf in the old
        {'oneOf':[INT,STR]} | {'type':['string','integer']} | ok | oneOf
        STR | {'anyOf':[INT,STR]} | ok | branch 0
        STR | {'oneOf':[STR]} | ok | ok
        STR | {'allOf':[STR]} | ok | ok
        {'oneOf':[INT,STR]} | {'oneOf':[{'type':'null'},{'oneOf':[INT,STR]}]} | ok | branch 0
        {'allOf':[STR,{'maxLength':3},{'minLength':1}]} | {'allOf':[{'maxLength':4},STR]} | ok | maxLength is 4 in the new schema and 3 in the old
        {'allOf':[{'allOf':[STR,{'maxLength':3}]},{'minLength':1}]} | {'allOf':[STR,{'maxLength':3}]} | ok | maxLength
        {'allOf':[STR,{'maxLength':3}]} | STR | ok | allOf
        {'anyOf':[{'maximum':1},{'maximum':3}]} | {'anyOf':[{'maximum':4},{'maximum':2}]} | ok | maximum
        {'anyOf':[{'maximum':1},{'maximum':3}]} | {'anyOf':[{'maximum':4},STR]} | branch 1 | #/anyOf/0: maximum
        {'oneOf':[STR,{<'a':INT>}]} | {'oneOf':[STR,{<'a':NUM>}]} | ok | #/oneOf/1/properties/a: the type
        {<'a':INT>,'anyOf':[{'required':['a']},{'required':['b']}]} | {<'a':NUM>} | ok | #/properties/a: the type";
    assert_verdicts(table, Policy::Strict, schema);
}

#[test]
fn comparisons_see_through_references() {
    let table = "
        {<'a':INT>} | {<'a':{'$ref':'#/definitions/a~1%20b'}>,'definitions':{'a/ b':NUM}} | ok | #/properties/a: the type
        {<'a':{'$ref':'#'},'b':INT>} | {<'a':{'$ref':'#'},'b':NUM>} | ok | #/properties/b
        INT | {V2020,'$ref':'#n','$defs':{'a':{'$anchor':'n','type':'number'}}} | ok | the type
        INT | {'$ref':'#/definitions/a','maximum':1,'definitions':{'a':INT}} | ok | ok
        INT | {V2020,'$ref':'#/$defs/a','maximum':1,'$defs':{'a':INT}} | maximum | ok";
    assert_verdicts(table, Policy::Strict, schema);
    for [id, target, name] in rows(
        "urn:order | id.json#/definitions/id | id.json
         http://127.0.0.1/a/order.json | ../id.json#/definitions/id | ../id.json
         http://127.0.0.1/order.json | id.json#/definitions/id | http://127.0.0.1/id.json
         order.json | Id type#/definitions/id | Id type",
    ) {
        let text = format!("{{'$id':'{id}','items':{{'$ref':'{target}'}}}}");
        let middle = "{'definitions':{'id':{'$ref':'#/definitions/next'},'next':{'$ref':'leaf'}}}";
        let [old, new] = ["{'maximum':2}", "{'maximum':1}"]
            .map(|leaf| parse(Json, &text, &[("leaf", leaf), (name, middle)]).unwrap());
        assert_eq!(backward(&old, &new), ["#/items: maximum is 1 in the new schema and 2 in the old"]);
    }
}

/// `y` is first compared inside `x`, which then fails. The other branch of `a` hides that failure.
#[test]
fn a_result_that_rests_on_a_failed_recursion_is_not_reused() {
    let text = "{<'a':BRANCHES,'b':{'$ref':'#/$defs/y'}>,
        '$defs':{'x':{<'y':{'$ref':'#/$defs/y'},'z':LEAF>},'y':{<'x':{'$ref':'#/$defs/x'}>}}}";
    let old = schema(&text.replace("BRANCHES", "{'$ref':'#/$defs/x'}").replace("LEAF", "NUM"));
    let new = schema(&text.replace("BRANCHES", "{'anyOf':[{'$ref':'#/$defs/x'},{<>}]}").replace("LEAF", "INT"));
    assert!(backward(&old, &new).concat().starts_with("#/properties/b/properties/x/properties/z: the type"));
}
