//! Avro's stored text, references and compatibility. The tables are also checked against the Java library.

use milena_schema::Format::Avro;
use milena_schema::{ParsedSchema, Policy, References};

use super::{assert_rejected, assert_verdicts, backward, parse, quoted, rows, valid};

/// A schema and its stored text.
pub(super) const TEXTS: &str = r"
    { 'type' : 'string' } | 'string'
    /* a */ ['null', {'type':'int','doc':'dropped'}] | ['null','int']
    {'avro.java.string':'String','type':'string'} | {'type':'string','avro.java.string':'String'}
    {'fields':[],'aliases':['p.B','q.A'],'z':1,'a':2,'doc':'d','name':'p.R','type':'error'} | {'type':'error','name':'R','namespace':'p','doc':'d','fields':[],'z':1,'a':2,'aliases':['B','q.A']}
    {'x':1,'default':'A','symbols':['A'],ENUM} | {ENUM,'symbols':['A'],'default':'A','x':1}
    <{'x':1,'aliases':['b'],'order':'ignore','default':1e10,'doc':'d','type':'double','name':'a'}> | <{A:'double','doc':'d','default':1.0E10,'order':'ignore','aliases':['b'],'x':1}>
    {RECORD:'p.R','fields':[{A:{FIXED,'namespace':'p','size':1}},{B:'p.F'}]} | {RECORD:'R','namespace':'p','fields':[{A:{FIXED,'size':1}},{B:'F'}]}
    {RECORD:'p.R','fields':[{A:{FIXED,'size':1,'namespace':''}},{B:'F'}]} | {RECORD:'R','namespace':'p','fields':[{A:{FIXED,'namespace':'','size':1}},{B:'F'}]}
    {RECORD:'p.map','fields':[{A:'p.map'}]} | {RECORD:'map','namespace':'p','fields':[{A:'p.map'}]}
    <{A:'F'},{B:{FIXED,'size':1}}> | <{A:{FIXED,'size':1}},{B:'F'}>
    <{A:{FIXED,'size':1}},{B:{FIXED,'size':1}}> | <{A:{FIXED,'size':1}},{B:'F'}>
    <{A:['null','int'],'default':1,'order':'ascending'}> | <{A:['null','int'],'default':1}>
    <{A:'float','default':'NaN'},{B:'double','default':'1'}> | <{A:'float','default':'NaN'},{B:'double','default':1.0}>
    {'type':'int','x':[1.50,1e-3,1e-4,9999999.0,1e7,-0,-0.0,5e-324,1e999]} | {'type':'int','x':[1.5,0.001,1.0E-4,9999999.0,1.0E7,0,-0.0,4.9E-324,'Infinity']}
    {'type':'int','x':1,'y':'\u001f\u00e9\/\t','x':2} | {'type':'int','x':2,'y':'\u001Fé/\t'}";

/// A schema and a part of its error.
pub(super) const INVALID: &str = "
    string | line 1, column 1
    'int' 'int' | text follows
    7 | a type must be
    {'type':{'type':'int'}} | a type must be
    <{A:'Missing'}> | Missing is not defined
    {'type':'array'} | 'items' is missing
    {RECORD:'1R','fields':[]} | '1R'
    {RECORD:'a-b.R','fields':[]} | 'a-b'
    {RECORD:'int','fields':[]} | primitive
    <{'name':'a b','type':'int'}> | 'a b'
    <{A:'int'},{A:'int'}> | the field a is defined twice
    <{A:<>}> | R is defined twice
    <{A:'int','order':'up'}> | field a: 'order'
    <{A:'int','aliases':'b'}> | 'aliases'
    <{A:'int','default':2147483648}> | field a: the default 2147483648 is not a valid int
    <{A:'long','default':1.0}> | not a valid long
    <{A:['null','int'],'default':'x'}> | not a valid union
    <{A:{RECORD:'S','fields':[{B:'int'}]},'default':{}}> | not a valid S
    <{A:'R','default':{}}> | not a valid R
    ['int',{'type':'int','logicalType':'date'}] | int twice
    ['int',['long']] | contains a union
    {ENUM,'symbols':['A','A']} | listed twice
    {ENUM,'symbols':['A-']} | 'A-'
    {ENUM,'symbols':['A'],'default':'B'} | not one of the symbols
    {FIXED,'size':-1} | 'size'";

pub(super) const CHANGES: &str = "
    <{A:'int'}> | <{A:'long'}> | ok | R.a: the type is long in the new schema and int in the old
    'long' | 'float' | ok | the type
    'float' | 'double' | ok | the type
    'string' | 'bytes' | ok | ok
    {'type':'map','values':'int'} | {'type':'map','values':'double'} | ok | schema[]: the type
    <> | <{A:['null','int']}> | the field a has no default in the new schema | ok
    <> | <{A:'int','default':0}> | ok | ok
    <> | <{A:{ENUM,'symbols':['A'],'default':'A'}}> | the field a | ok
    <{A:'int'}> | <{B:'int','aliases':['a']}> | ok | the field a has no default in the old schema
    <{A:'int'},{B:'int'}> | <{B:'int','aliases':['a']}> | several fields | the field a
    <> | {RECORD:'p.R','fields':[]} | ok | ok
    [<>] | ['null',{RECORD:'S','aliases':['R'],'fields':[]}] | ok | can write record S
    {RECORD:'p.R','fields':[]} | {RECORD:'q.S','aliases':['R'],'fields':[]} | record q.S | record p.R
    'int' | ['null','long'] | ok | the new schema can write null
    ['int','long'] | 'long' | ok | ok
    ['null','int','string'] | ['int','null'] | the old schema can write string | ok
    {ENUM,'symbols':['A','B']} | {ENUM,'symbols':['A']} | the new enum lacks the symbol B | ok
    {ENUM,'symbols':['A','B']} | {ENUM,'symbols':['A'],'default':'A'} | ok | ok
    <{A:{ENUM,'symbols':['A','B']}}> | <{A:{ENUM,'symbols':['A']},'default':'A'}> | symbol B | ok
    {FIXED,'size':1} | {FIXED,'size':2} | the size is 2 in the new | the size is 2 in the new
    {'type':'bytes','logicalType':'decimal','precision':4,'scale':1} | {'type':'bytes','logicalType':'decimal','precision':5,'scale':2} | scale 2 in the new | scale 1 in the old
    {'type':'bytes','logicalType':'decimal','precision':4,'scale':1} | {'type':'bytes','logicalType':'decimal','precision':5,'scale':1} | ok | ok
    ['null',{'type':'long','logicalType':'timestamp-millis'}] | ['null',{'type':'long','logicalType':'timestamp-micros'}] | in microseconds | in microseconds
    {'type':'int','logicalType':'date'} | {'type':'long','logicalType':'timestamp-millis'} | a date in the old | the type
    'long' | {'type':'long','logicalType':'timestamp-millis'} | ok | ok
    {'type':'string','logicalType':'uuid'} | {FIXED,'size':16,'logicalType':'uuid'} | the type | the type
    <{A:{FIXED,'size':1}},{B:'F'}> | <{B:{FIXED,'size':1}},{A:'F'}> | ok | ok
    <{A:{FIXED,'size':1}},{B:'F'}> | <{A:{FIXED,'size':2}},{B:'F'}> | R.b: the size | R.a: the size
    <{A:['null','R']},{B:'int'}> | <{A:['null','R']},{B:'long'}> | ok | R.b: the type";

/// Expands the abbreviations of the tables. `<…>` is the record R with these fields.
pub(super) fn expand(text: &str) -> String {
    let abbreviations = [
        ("<", "{RECORD:'R','fields':["),
        (">", "]}"),
        ("RECORD", "'type':'record','name'"),
        ("ENUM", "'type':'enum','name':'E'"),
        ("FIXED", "'type':'fixed','name':'F'"),
        ("A:", "'name':'a','type':"),
        ("B:", "'name':'b','type':"),
    ];
    abbreviations.iter().fold(text.to_owned(), |text, (short, long)| text.replace(short, long))
}

fn schema(text: &str) -> ParsedSchema {
    valid(Avro, &expand(text))
}

#[test]
fn the_stored_text_is_javas_and_is_stable() {
    for [text, stored] in rows(TEXTS) {
        assert_eq!(schema(text).text(), quoted(&expand(stored)));
        assert_eq!(schema(stored).text(), quoted(&expand(stored)));
    }
}

#[test]
fn normalizing_sorts_properties_and_aliases_and_rewrites_defaults() {
    for [text, normalized] in rows(
        "<{B:'double','default':1,'aliases':['y','x']},{A:'int','default':1}> | <{B:'double','default':1.0,'aliases':['x','y']},{A:'int','default':1}>
         <{A:[{'type':'array','items':'float'}],'default':[1,0.1]}> | <{A:[{'type':'array','items':'float'}],'default':[1.0,0.1]}>
         {FIXED,'size':1,'z':[2,{'b':1,'a':1}],'a':1,'aliases':['Y','X']} | {FIXED,'size':1,'a':1,'z':[2,{'a':1,'b':1}],'aliases':['X','Y']}",
    ) {
        assert_eq!(schema(text).normalized(), quoted(&expand(normalized)));
    }
}

#[test]
fn an_invalid_schema_is_rejected_with_the_cause() {
    rows(INVALID).for_each(|[text, cause]| assert_rejected(Avro, &expand(text), cause));
}

#[test]
fn a_stored_schema_may_have_bad_names_and_defaults() {
    let text = quoted(&expand("{RECORD:'R','namespace':'db-1','fields':[{A:'string','default':null}]}"));
    assert_eq!(ParsedSchema::parse_stored(Avro, &text, &References::default()).unwrap().text(), text);
}

#[test]
fn some_harmless_forms_are_accepted_beyond_java() {
    assert_eq!(schema("// a\n'int' // b").text(), quoted("'int'"));
    schema("<{A:{RECORD:'p.S','fields':[{A:['null','R']}]}}>");
    let huge = "{'type':'int','x':123456789012345678901}";
    assert_eq!(schema(huge).text(), quoted(huge));
}

#[test]
fn changes_get_javas_verdicts() {
    assert_verdicts(CHANGES, Policy::Strict, schema);
}

#[test]
fn a_diamond_of_references_is_printed_by_name_resolved_and_compared() {
    let text = expand("<{A:'Left'},{B:'Right'}>");
    let [old, new] = [1, 2].map(|size| {
        let fixed = expand(&format!("{{FIXED,'size':{size}}}"));
        let [left, right] = ["Left", "Right"].map(|name| expand(&format!("{{RECORD:'{name}','fields':[{{A:'F'}}]}}")));
        parse(Avro, &text, &[("F", &fixed), ("Left", &left), ("Right", &right)]).unwrap()
    });
    let twin = schema("<{A:{RECORD:'Left','fields':[{A:{FIXED,'size':1}}]}},{B:{RECORD:'Right','fields':[{A:'F'}]}}>");
    assert_eq!(old.text(), quoted(&text));
    assert_eq!(old.resolved().unwrap(), twin.text());
    assert!(backward(&old, &twin).is_empty());
    assert_eq!(backward(&old, &new)[0], "R.a.a: the size is 2 in the new schema and 1 in the old");
}
