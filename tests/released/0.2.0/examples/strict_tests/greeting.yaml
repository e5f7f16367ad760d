catalog: greeting
version: 1.0.0
brief: Greetings
fields:
  count: {type: int, unit: "{person}", brief: People greeted}
  language: {type: string, brief: Language of the greeting, values: [en, de]}
events:
  greeting.said: {brief: Somebody was greeted, measurements: [count], metadata: [language]}
spans:
  greeting.round: {brief: Everybody in a room is greeted, metadata: [language]}
